//! Estimates the shortest lease that this host supports before it runs khavip. A thread with the lease thread's priority sleeps
//! repeatedly and records its worst wake-up latency. The round trip comes from probing the peers in the request. On a member, khavip
//! measures both continuously.

use khactl_errors::codes;
use khactl_model::spec::Profile;
use khactl_plan::Delay;
use khactl_proto::v1::{Finding, finding::Level};
use khactl_sys::clock::monotonic;
use khactl_sys::realtime::{Privilege, fifo_thread};
use std::time::Duration;

/// The lease thread's priority.
const PRIORITY: i32 = 50;
/// The interval between wake-ups.
const SLEEP: Duration = Duration::from_millis(2);
/// Enough to catch events that occur a few times a second, without keeping the user waiting.
const SLEEPS: u32 = 250;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Measured {
    /// Measured by the test thread, or reported by the local khavip.
    pub delay: Delay,
    /// Why the thread had no real-time priority, if it had none.
    pub refused: Option<String>,
    /// The round trip is known, because the local khavip reported it or a majority of the peers responded.
    pub answered: bool,
}

/// Measures wake-up latency for half a second. `round_trip_us` is the previously measured round trip to a majority, if known.
pub(super) async fn measure(round_trip_us: Option<u32>) -> Option<Measured> {
    tokio::task::spawn_blocking(move || {
        // Use a dedicated thread, so that no pool thread keeps the real-time priority.
        std::thread::spawn(move || measure_wakeups(round_trip_us))
            .join()
            .ok()
    })
    .await
    .ok()
    .flatten()
}

fn measure_wakeups(round_trip_us: Option<u32>) -> Measured {
    let refused = match fifo_thread(PRIORITY) {
        Privilege::Granted => None,
        Privilege::Refused(reason) => Some(reason),
    };
    let mut worst = Duration::ZERO;
    for _ in 0..SLEEPS {
        let before = monotonic();
        std::thread::sleep(SLEEP);
        let late = monotonic().saturating_sub(before).saturating_sub(SLEEP);
        worst = worst.max(late);
    }
    Measured {
        delay: Delay {
            round_trip_us: round_trip_us.unwrap_or_default(),
            lateness_us: u32::try_from(worst.as_micros()).unwrap_or(u32::MAX),
        },
        refused,
        answered: round_trip_us.is_some(),
    }
}

/// Evaluates the measurement for a lease of `lease_ms`, which is `None` without a spec.
pub(super) fn finding(measured: &Measured, lease_ms: Option<u32>) -> Finding {
    let Measured {
        delay,
        refused,
        answered,
    } = measured;
    let supported = delay.profile().map_or("no profile", Profile::name);
    let round_trip = if *answered {
        format!(" and a majority responds within {} us", delay.round_trip_us)
    } else {
        String::new()
    };
    let thread = if refused.is_some() {
        "an ordinary thread"
    } else {
        "a real-time thread"
    };
    let text = format!(
        "{thread} wakes up at most {} us late{round_trip}: this host supports {supported}",
        delay.lateness_us
    );
    let short = lease_ms.is_some_and(|lease_ms| !delay.supports(lease_ms));
    let (finding, cure) = match (refused, short) {
        (None, false) => {
            return Finding {
                level: Level::Ok.into(),
                check: "delay".into(),
                finding: text,
                cure: String::new(),
                code: String::new(),
            };
        }
        (Some(reason), _) => (
            format!("no real-time priority for the lease: {reason}; {text}"),
            "give khad CAP_SYS_NICE and a real-time budget, which on cgroup v2 is the sysctl kernel.sched_rt_runtime_us=-1; otherwise a busy \
             host may lose the VIP",
        ),
        (None, true) => (
            format!(
                "{text}, and the spec's lease is {} ms",
                lease_ms.unwrap_or_default()
            ),
            "find the cause of the latency, or set a slower profile in spec.vip.profile",
        ),
    };
    Finding {
        level: Level::Warning.into(),
        check: "delay".into(),
        finding,
        cure: cure.into(),
        code: codes::LEASE_TIMING_UNSUPPORTED.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(lateness_us: u32, refused: Option<&str>) -> Measured {
        Measured {
            delay: Delay {
                round_trip_us: 300,
                lateness_us,
            },
            refused: refused.map(str::to_owned),
            answered: true,
        }
    }

    #[test]
    fn only_an_unsupported_lease_causes_a_warning() {
        let passed = finding(&measured(90, None), Some(60));
        assert_eq!(passed.level(), Level::Ok);
        assert!(
            passed.finding.ends_with("supports fast"),
            "{}",
            passed.finding
        );
        let short = finding(&measured(40_000, None), Some(60));
        assert_eq!(
            (short.level(), short.code.as_str()),
            (Level::Warning, "KHA1191")
        );
        assert!(short.finding.contains("supports lan"), "{}", short.finding);
        assert_eq!(finding(&measured(40_000, None), None).level(), Level::Ok);
    }

    #[test]
    fn denied_priority_is_reported_with_its_reason() {
        let result = finding(&measured(90, Some("EPERM")), Some(250));
        assert_eq!(result.level(), Level::Warning);
        assert!(result.finding.contains("EPERM"), "{}", result.finding);
        assert!(
            !result.finding.contains("real-time thread"),
            "{}",
            result.finding
        );
    }

    #[tokio::test]
    async fn every_sleep_is_measured() {
        let measured = measure(None).await.expect("measured");
        assert!(measured.delay.lateness_us > 0 && !measured.answered);
        let measured = measure(Some(90_000)).await.expect("measured");
        let result = finding(&measured, Some(60)).finding;
        assert!(result.contains("responds within 90000 us"), "{result}");
    }
}
