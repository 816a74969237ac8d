//! Whether the hosts support etcd's `fast` profile. This advises; the spec decides.

use std::collections::BTreeMap;

use khactl_errors::codes;
use khactl_model::facts::HostReport;
use khactl_model::spec::EtcdProfile;
use khactl_model::status::{ClusterStatus, EtcdTiming, Problem};

use crate::cluster::cx::REPORT_FRESH_MS;
use crate::failover::lease_profile::Delay;
use crate::preflight::{Finding, Level};

const CHECK: &str = "etcd-timing";
const FSYNC_BUCKET: &str = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"";
/// The 99th percentile of fewer syncs is not meaningful.
const MIN_SYNCS: u64 = 20;

/// A sync and a round trip must each fit into one heartbeat, which is a tenth of the election timeout.
fn supports_fast(fsync_p99_us: u32, round_trip_us: u32) -> bool {
    fsync_p99_us.max(round_trip_us) <= EtcdProfile::Fast.heartbeat_ms() * 1_000
}

fn figures(fsync_p99_us: u32, round_trip_us: u32) -> String {
    let ms = |us: u32| f64::from(us) / 1_000.0;
    format!(
        "fsync p99 {:.1} ms, round trip {:.1} ms; the limit for each is {} ms",
        ms(fsync_p99_us),
        ms(round_trip_us),
        EtcdProfile::Fast.heartbeat_ms()
    )
}

/// The preflight finding for a host. The round trip is unknown without peers.
pub fn finding(profile: EtcdProfile, fsync_p99_us: u32, round_trip_us: Option<u32>) -> Finding {
    let figures = match round_trip_us {
        Some(round_trip_us) => figures(fsync_p99_us, round_trip_us),
        None => format!(
            "fsync p99 {:.1} ms; add --peer to measure round trips",
            f64::from(fsync_p99_us) / 1_000.0
        ),
    };
    let supported = supports_fast(fsync_p99_us, round_trip_us.unwrap_or(0));
    let verb = if supported {
        "supports"
    } else {
        "does not support"
    };
    let text = format!("this host {verb} etcd's fast profile ({figures})");
    if supported || profile == EtcdProfile::Standard {
        Finding::fine(CHECK, text)
    } else {
        let advice = codes::declared(codes::ETCD_TOO_SLOW).plain_advice();
        Finding::new(Level::Warning, CHECK, codes::ETCD_TOO_SLOW, text, advice)
    }
}

/// Adds the timing to a status. `reports` come with their age in milliseconds.
pub fn describe(
    status: &mut ClusterStatus,
    profile: EtcdProfile,
    reports: &BTreeMap<u64, (HostReport, u64)>,
) {
    let fresh = reports
        .values()
        .filter(|(_, age_ms)| *age_ms <= REPORT_FRESH_MS);
    let measured: Vec<(u32, u32)> = fresh
        .filter_map(|(report, _)| {
            Some((
                report.etcd.as_ref()?.fsync_p99_us?,
                Delay::of(report.vip.as_ref()?)?.round_trip_us,
            ))
        })
        .collect();
    let fsync_p99_us = measured.iter().map(|host| host.0).max().unwrap_or(0);
    let round_trip_us = measured.iter().map(|host| host.1).max().unwrap_or(0);
    let supported = supports_fast(fsync_p99_us, round_trip_us);
    if !supported && profile == EtcdProfile::Fast {
        let text = format!(
            "a host is too slow for etcd's fast profile, which can cause needless elections ({})",
            figures(fsync_p99_us, round_trip_us)
        );
        status
            .advisories
            .push(Problem::new(codes::ETCD_TOO_SLOW, text));
    }
    let supports = match (supported, measured.len() >= status.etcd.len().max(1)) {
        (false, _) => EtcdProfile::Standard.name(),
        (true, true) => EtcdProfile::Fast.name(),
        (true, false) => "",
    };
    status.etcd_timing = Some(EtcdTiming {
        profile: profile.name().to_owned(),
        supports: supports.to_owned(),
        fsync_p99_us,
        round_trip_us,
    });
}

/// etcd's histogram of log syncs: how many took at most so many microseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Syncs(BTreeMap<u32, u64>);

impl Syncs {
    /// Reads it from etcd's `/metrics`.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the casts saturate, as `+Inf` needs"
    )]
    pub fn parse(metrics: &str) -> Self {
        let buckets = metrics.lines().filter_map(|line| {
            let (bound, count) = line.strip_prefix(FSYNC_BUCKET)?.split_once("\"} ")?;
            let (bound, count): (f64, f64) = (bound.parse().ok()?, count.parse().ok()?);
            Some(((bound * 1e6).round() as u32, count as u64))
        });
        Self(buckets.collect())
    }

    /// The bound of the bucket that holds the 99th percentile of the syncs since `earlier`.
    pub fn p99_us_since(&self, earlier: &Self) -> Option<u32> {
        let since = |(bound, count): (&u32, &u64)| {
            (
                *bound,
                count.saturating_sub(earlier.0.get(bound).copied().unwrap_or(0)),
            )
        };
        let (_, all) = self
            .0
            .last_key_value()
            .map(since)
            .filter(|(_, all)| *all >= MIN_SYNCS)?;
        self.0
            .iter()
            .map(since)
            .find(|(_, count)| count * 100 >= all * 99)
            .map(|(bound, _)| bound)
    }
}

#[cfg(test)]
mod tests {
    use khactl_model::etcd::EtcdHealth;
    use khactl_model::facts::VipFact;

    use super::*;

    fn syncs(counts: [&str; 3]) -> Syncs {
        let lines = ["0.002", "0.064", "+Inf"]
            .iter()
            .zip(counts)
            .map(|(bound, count)| format!("{FSYNC_BUCKET}{bound}\"}} {count}"));
        Syncs::parse(&lines.collect::<Vec<_>>().join("\n"))
    }

    #[test]
    fn the_percentile_covers_only_recent_syncs() {
        let (earlier, now) = (
            syncs(["1e+06", "1e+06", "1e+06"]),
            syncs(["1000090", "1000100", "1000100"]),
        );
        assert_eq!(now.p99_us_since(&Syncs::default()), Some(2_000));
        assert_eq!(now.p99_us_since(&earlier), Some(64_000));
        assert_eq!(now.p99_us_since(&now), None);
    }

    #[test]
    fn preflight_warns_only_if_the_spec_asks_for_more_than_the_host_supports() {
        let level =
            |profile, fsync_us, round_trip_us| finding(profile, fsync_us, round_trip_us).level;
        assert_eq!(level(EtcdProfile::Fast, 25_000, Some(25_000)), Level::Fine);
        assert_eq!(level(EtcdProfile::Fast, 25_001, None), Level::Warning);
        assert_eq!(
            level(EtcdProfile::Fast, 1_000, Some(40_000)),
            Level::Warning
        );
        assert_eq!(level(EtcdProfile::Standard, 90_000, None), Level::Fine);
    }

    #[test]
    fn the_status_follows_the_slowest_host() {
        for (syncs_us, supports, advisories) in [
            (&[][..], "", 0),
            (&[2_000, 16_000][..], "fast", 0),
            (&[2_000, 32_000][..], "standard", 1),
        ] {
            let report = |fsync_us: &u32| {
                let etcd = Some(EtcdHealth {
                    fsync_p99_us: Some(*fsync_us),
                    ..EtcdHealth::default()
                });
                (
                    HostReport {
                        etcd,
                        vip: Some(VipFact::default()),
                        ..HostReport::default()
                    },
                    0,
                )
            };
            let mut status = ClusterStatus::default();
            describe(
                &mut status,
                EtcdProfile::Fast,
                &(1..).zip(syncs_us.iter().map(report)).collect(),
            );
            assert_eq!(status.etcd_timing.unwrap().supports, supports);
            assert_eq!(status.advisories.len(), advisories);
        }
    }
}
