//! Finds in the hosts' logs when the VIP and etcd's leadership have moved.

use std::fs;
use std::ops::Range;

use jiff::Timestamp;
use khactl_lab::measure::now_us;

use crate::{Cluster, now_ms};

/// What a host logs when it gets a role.
const MESSAGES: [(&str, &str); 2] = [
    ("khavip.log", "acquired the VIP"),
    ("etcd.log", "became leader at term"),
];

/// The times of the moves, in microseconds since boot.
pub(super) fn within(cluster: &Cluster, window: &Range<u64>) -> Vec<u64> {
    let boot_us = (now_ms() * 1000).saturating_sub_unsigned(now_us());
    let mut moves = Vec::new();
    for host in cluster.lab().hosts() {
        for (file, message) in MESSAGES {
            let log = fs::read(host.log_dir().join(file)).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines = log.lines().filter(|line| line.contains(message));
            let times = lines.filter_map(|line| {
                line.split(['"', ' '])
                    .find_map(|word| word.parse::<Timestamp>().ok())
            });
            moves.extend(times.filter_map(|at| u64::try_from(at.as_microsecond() - boot_us).ok()));
        }
    }
    moves.retain(|at_us| window.contains(at_us));
    moves
}
