//! Deprioritizes a backend before health checks mark it unhealthy, based on client connections and single check results. Pure.
//!
//! A suspect is tried last; it is neither left out nor are its connections cut, so that a wrong suspicion costs
//! nothing and needs no thresholds.

/// An observation of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// A connection was refused, lost the race to a later attempt, closed without a response, or got no response for too long.
    ConnectFailed,
    /// A client's connection got its first byte.
    Answered,
    CheckFailed,
    CheckPassed,
}

/// The current reasons to suspect a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Suspicion {
    connects: bool,
    checks: bool,
}

impl Suspicion {
    /// Records an observation. Returns whether the suspect state changed.
    pub fn observe(&mut self, seen: Evidence) -> bool {
        let before = self.is_suspect();
        match seen {
            Evidence::ConnectFailed => self.connects = true,
            // A hung server's kernel still accepts connections, so only a passing check clears a failed one.
            Evidence::Answered => self.connects = false,
            Evidence::CheckFailed => self.checks = true,
            Evidence::CheckPassed => *self = Self::default(),
        }
        self.is_suspect() != before
    }

    pub fn is_suspect(&self) -> bool {
        self.connects || self.checks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failed_connect_is_enough_and_one_answer_clears_it() {
        let mut suspicion = Suspicion::default();
        assert!(suspicion.observe(Evidence::ConnectFailed));
        assert!(!suspicion.observe(Evidence::ConnectFailed));
        assert!(suspicion.is_suspect());
        assert!(suspicion.observe(Evidence::Answered));
        assert!(!suspicion.is_suspect());
    }

    #[test]
    fn a_failed_check_is_cleared_by_a_check_alone() {
        let mut suspicion = Suspicion::default();
        assert!(suspicion.observe(Evidence::CheckFailed));
        suspicion.observe(Evidence::ConnectFailed);
        assert!(!suspicion.observe(Evidence::Answered));
        assert!(suspicion.is_suspect());
        assert!(suspicion.observe(Evidence::CheckPassed));
        assert!(!suspicion.is_suspect());
    }
}
