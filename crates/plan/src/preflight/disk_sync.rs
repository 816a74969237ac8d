//! Whether the disk syncs fast enough for etcd and the agents' Raft log.

use khactl_errors::codes;
use khactl_model::preflight::SyncFacts;

use super::{Finding, Level};

const CHECK: &str = "fsync";

/// etcd's documentation requires a 99th percentile of 10 ms for WAL syncs.
const P99_US_MAX: u64 = 10_000;

pub fn check(facts: &SyncFacts) -> Finding {
    let figures = format!(
        "{} synchronous writes to {}: median {}, 99th percentile {}, maximum {}",
        facts.writes,
        facts.directory,
        milliseconds(facts.p50_us),
        milliseconds(facts.p99_us),
        milliseconds(facts.max_us)
    );
    if facts.volatile {
        return Finding::new(
            Level::Warning,
            CHECK,
            codes::DATA_ON_TMPFS,
            format!(
                "{} is in memory (tmpfs): this host loses its data on a reboot or power failure",
                facts.directory
            ),
            "set dataDir in /etc/khactl/khad.yaml to a directory on a disk, and restart khad",
        );
    }
    if facts.p99_us <= P99_US_MAX {
        return Finding::fine(CHECK, figures);
    }
    Finding::new(
        Level::Warning,
        CHECK,
        codes::DISK_SLOW,
        format!(
            "{figures}; etcd needs a 99th percentile within {}: every write waits for the disk, and a slow \
             disk causes leader elections",
            milliseconds(P99_US_MAX)
        ),
        "put the data directory on a dedicated SSD, check what else writes to the disk (`iostat -x 1`), and \
         measure again",
    )
}

fn milliseconds(us: u64) -> String {
    format!("{}.{} ms", us / 1_000, us % 1_000 / 100)
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;

    fn measured(p99_us: u64) -> SyncFacts {
        SyncFacts {
            directory: "/var/lib/khactl".to_owned(),
            volatile: false,
            writes: 200,
            p50_us: 850,
            p99_us,
            max_us: 31_000,
        }
    }

    #[test]
    fn the_figures_are_shown_on_both_sides_of_etcds_limit() {
        for (p99_us, expected) in [
            (10_000, (Level::Fine, "")),
            (10_001, (Level::Warning, "KHA1125")),
        ] {
            let found = check(&measured(p99_us));
            for figure in ["200", "0.8 ms", "10.0 ms", "31.0 ms"] {
                assert!(found.finding.contains(figure), "{figure}: {found:?}");
            }
            assert_eq!(levels_and_codes(&[found]), [expected]);
        }
    }

    #[test]
    fn a_directory_in_memory_is_quick_and_warned_of() {
        let found = check(&SyncFacts {
            volatile: true,
            ..measured(3)
        });
        assert_eq!(levels_and_codes(&[found]), [(Level::Warning, "KHA1126")]);
    }
}
