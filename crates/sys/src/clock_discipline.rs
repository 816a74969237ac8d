//! Reads the kernel's clock synchronization state. Never modifies it.

use std::io;

/// The unadjusted tick length in microseconds (USER_HZ is 100).
const TICK_US: i64 = 10_000;
/// The rate change per microsecond of tick adjustment, in ppm.
const PPM_PER_TICK_US: i64 = 100;
/// The frequency is in ppm with a 16-bit fraction (adjtimex(2)).
const FREQUENCY_PER_PPM: i64 = 1 << 16;

/// The state of the clock's discipline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Discipline {
    /// Whether a time daemon is synchronizing the clock.
    pub synchronized: bool,
    /// The maximum error in microseconds. It grows while the clock is unsynchronized.
    pub error_us: u64,
    /// By how much the clock runs quicker than its hardware, in millionths.
    pub rate_ppm: i64,
}

/// Calls `adjtimex(2)`. Needs no privileges, but fails with EPERM if a seccomp filter blocks the call.
pub fn read() -> io::Result<Discipline> {
    // SAFETY: timex is plain data, for which all zeroes is a valid value; `modes` 0 asks and sets nothing.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is to a live timex, which the kernel only fills.
    if unsafe { libc::adjtimex(&raw mut state) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(of(&state))
}

fn of(state: &libc::timex) -> Discipline {
    Discipline {
        synchronized: state.status & libc::STA_UNSYNC == 0,
        error_us: u64::try_from(state.maxerror).unwrap_or(0),
        rate_ppm: (state.tick - TICK_US) * PPM_PER_TICK_US + state.freq / FREQUENCY_PER_PPM,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tick_and_frequency_come_to_one_rate() {
        // SAFETY: as above.
        let mut state: libc::timex = unsafe { std::mem::zeroed() };
        state.tick = 10_833;
        state.freq = -(12 << 16);
        state.maxerror = 1_500;
        let found = of(&state);
        assert_eq!(found.rate_ppm, 83_300 - 12);
        assert_eq!((found.synchronized, found.error_us), (true, 1_500));
        state.status = libc::STA_UNSYNC;
        assert!(!of(&state).synchronized);
    }

    #[test]
    fn the_kernel_reports_a_plausible_rate() {
        match read() {
            Ok(state) => assert!(state.rate_ppm.abs() <= 110_000, "{state:?}"),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::PermissionDenied),
        }
    }
}
