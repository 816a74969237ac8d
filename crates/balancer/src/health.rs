//! Applies the rise and fall thresholds to a backend's check results. Pure.
//!
//! ```text
//!              rise good in a row
//!   Unhealthy ───────────────────▶ Healthy
//!             ◀───────────────────
//!              fall bad in a row
//! ```
//! The first result decides immediately, so that startup does not wait for `rise` periods. Until then, a backend is neither healthy nor
//! unhealthy.

/// The state of one backend's checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    rise: u32,
    fall: u32,
    healthy: bool,
    checked: bool,
    /// Consecutive results that contradict the current state.
    streak: u32,
}

impl Health {
    /// Not healthy until the first result. Thresholds below one count as one.
    pub fn new(rise: u32, fall: u32) -> Self {
        Self {
            rise: rise.max(1),
            fall: fall.max(1),
            healthy: false,
            checked: false,
            streak: 0,
        }
    }

    /// Changes the thresholds and keeps the current state.
    pub fn set_thresholds(&mut self, rise: u32, fall: u32) {
        self.rise = rise.max(1);
        self.fall = fall.max(1);
    }

    /// Whether the backend is eligible for new connections.
    pub fn is_healthy(&self) -> bool {
        self.healthy
    }

    /// Whether checks have marked the backend unhealthy. False before the first result.
    pub fn is_unhealthy(&self) -> bool {
        self.checked && !self.healthy
    }

    /// Discards all results and keeps the thresholds.
    pub fn forget(&mut self) {
        *self = Self::new(self.rise, self.fall);
    }

    /// Records a result. Returns whether the state changed, which is always true for the first result.
    pub fn observe(&mut self, good: bool) -> bool {
        if !self.checked {
            self.checked = true;
            self.healthy = good;
            return true;
        }
        if good == self.healthy {
            self.streak = 0;
            return false;
        }
        self.streak += 1;
        let needed = if good { self.rise } else { self.fall };
        if self.streak < needed {
            return false;
        }
        self.healthy = good;
        self.streak = 0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_good_answer_makes_a_new_backend_healthy() {
        let mut health = Health::new(3, 3);
        assert!(!health.is_healthy());
        assert!(health.observe(true));
        assert!(health.is_healthy());
    }

    #[test]
    fn fall_bad_answers_in_a_row_are_needed_and_one_good_resets_them() {
        let mut health = Health::new(2, 3);
        health.observe(true);
        assert!(!health.observe(false));
        assert!(!health.observe(false));
        assert!(!health.observe(true));
        assert!(!health.observe(false));
        assert!(!health.observe(false));
        assert!(health.is_healthy());
        assert!(health.observe(false));
        assert!(!health.is_healthy());
    }

    #[test]
    fn rise_good_answers_bring_it_back() {
        let mut health = Health::new(2, 1);
        health.observe(true);
        assert!(health.observe(false));
        assert!(!health.observe(true));
        assert!(health.observe(true));
        assert!(health.is_healthy());
    }

    #[test]
    fn a_backend_is_not_unhealthy_before_its_first_result() {
        let mut health = Health::new(2, 2);
        assert!(!health.is_unhealthy());
        assert!(health.observe(false));
        assert!(health.is_unhealthy());
        health.forget();
        assert!(!health.is_unhealthy() && !health.is_healthy());
        assert!(health.observe(true));
        assert!(health.is_healthy());
    }
}
