//! Whether the host's clock is synchronized, and whether it may be slewed faster than the lease tolerates.
//!
//! Tokens, certificates and the joining host's clock (KHA2032) need the time of day. The lease needs only that clocks run
//! at about the same rate: docs/internals/lease.md, RHO.

use khactl_errors::codes;
use khactl_model::preflight::ClockFacts;

use super::{Finding, Level};

const CHECK: &str = "clock";

/// Half of the lease's RHO (2 %): two hosts may be slewed against each other.
const SLEW_PPM_MAX: u32 = 10_000;
/// chrony's own limit where none is configured (chrony.conf(5), maxslewrate: 83333.333).
const CHRONY_SLEW_PPM: u32 = 83_333;

/// One finding about synchronization, and another if the slew rate is too high.
pub fn check(facts: &ClockFacts) -> Vec<Finding> {
    let mut findings = vec![synchronization(facts)];
    findings.extend(slewed(facts));
    findings
}

fn synchronization(facts: &ClockFacts) -> Finding {
    let services: Vec<&str> = facts.services.iter().map(String::as_str).collect();
    let services = services.join(", ");
    let unsynchronized = |finding: String, cure: &str| {
        Finding::new(
            Level::Warning,
            CHECK,
            codes::CLOCK_UNSYNCHRONIZED,
            finding,
            cure,
        )
    };
    match (facts.kernel, services.as_str()) {
        (Some(kernel), by) if kernel.synchronized => {
            let by = if by.is_empty() { "something" } else { by };
            Finding::fine(
                CHECK,
                format!(
                    "synchronized by {by}, with a maximum error of {} ms",
                    kernel.error_us.div_ceil(1_000)
                ),
            )
        }
        (_, "") => unsynchronized(
            "no time service is running: hosts whose clocks differ by 2 s cannot join, and certificates may appear invalid".to_owned(),
            "install and start chrony or systemd-timesyncd",
        ),
        (Some(_), by) => unsynchronized(
            format!("{by} is running, but the clock is not synchronized"),
            "check that it reaches its servers: `chronyc sources` or `timedatectl timesync-status`",
        ),
        (None, by) => Finding::fine(
            CHECK,
            format!("{by} is running; the kernel does not report whether the clock is synchronized"),
        ),
    }
}

fn slewed(facts: &ClockFacts) -> Option<Finding> {
    let now = facts
        .kernel
        .map_or(0, |kernel| kernel.rate_ppm)
        .unsigned_abs();
    if now > u64::from(SLEW_PPM_MAX) {
        return Some(Finding::new(
            Level::Warning,
            CHECK,
            codes::CLOCK_SLEWING,
            format!(
                "the clock is being slewed by {now} ppm, and the lease tolerates {SLEW_PPM_MAX} on each host: \
                 khavip releases the VIP if it measures too much drift"
            ),
            "wait until the clock is synchronized, or step it before the host is in service (`chronyc makestep`)",
        ));
    }
    let limit = match facts.chrony_slew_ppm {
        Some(limit) => limit,
        None if facts.services.contains("chronyd") => CHRONY_SLEW_PPM,
        None => return None,
    };
    (limit > SLEW_PPM_MAX).then(|| {
        Finding::new(
            Level::Warning,
            CHECK,
            codes::CLOCK_SLEWING,
            format!(
                "chrony may slew the clock by {limit} ppm, and the lease tolerates {SLEW_PPM_MAX} on each \
                 host: khavip releases the VIP if it measures too much drift"
            ),
            format!("add `maxslewrate {SLEW_PPM_MAX}` to chrony.conf and restart chrony"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;
    use khactl_model::preflight::KernelClock;

    fn facts(services: &[&str], synchronized: Option<bool>) -> ClockFacts {
        ClockFacts {
            services: services.iter().map(|s| (*s).to_owned()).collect(),
            kernel: synchronized.map(|synchronized| KernelClock {
                synchronized,
                error_us: 1_200,
                rate_ppm: -12,
            }),
            chrony_slew_ppm: None,
        }
    }

    #[test]
    fn a_synchronized_clock_is_fine_with_any_service() {
        for services in [&["systemd-timesyncd"][..], &[]] {
            let found = check(&facts(services, Some(true)));
            assert!(found[0].finding.contains("2 ms"), "{}", found[0].finding);
            assert_eq!(levels_and_codes(&found), [(Level::Fine, "")]);
        }
    }

    #[test]
    fn a_missing_or_failing_time_service_is_a_warning() {
        for synchronized in [None, Some(false)] {
            let found = check(&facts(&[], synchronized));
            assert_eq!(levels_and_codes(&found), [(Level::Warning, "KHA1123")]);
        }
        let found = check(&facts(&["ntpd"], Some(false)));
        assert!(found[0].finding.starts_with("ntpd is running"), "{found:?}");
        assert_eq!(levels_and_codes(&found), [(Level::Warning, "KHA1123")]);
    }

    #[test]
    fn a_service_is_trusted_if_the_kernel_status_is_unavailable() {
        let found = check(&facts(&["ntpd"], None));
        assert_eq!(levels_and_codes(&found), [(Level::Fine, "")]);
    }

    #[test]
    fn default_chrony_slews_more_than_the_lease_tolerates() {
        let mut chrony = facts(&["chronyd"], Some(true));
        let found = check(&chrony);
        assert!(found[1].finding.contains("83333 ppm"), "{found:?}");
        assert_eq!(
            levels_and_codes(&found),
            [(Level::Fine, ""), (Level::Warning, "KHA1124")]
        );
        for (limit, count) in [(10_000, 1), (10_001, 2)] {
            chrony.chrony_slew_ppm = Some(limit);
            assert_eq!(check(&chrony).len(), count, "{limit}");
        }
    }

    #[test]
    fn current_slewing_is_detected_in_both_directions() {
        for (rate_ppm, count) in [(-10_001, 2), (-10_000, 1), (10_000, 1), (90_000, 2)] {
            let mut slewing = facts(&["ntpd"], Some(true));
            slewing.kernel = slewing
                .kernel
                .map(|kernel| KernelClock { rate_ppm, ..kernel });
            assert_eq!(check(&slewing).len(), count, "{rate_ppm}");
        }
    }
}
