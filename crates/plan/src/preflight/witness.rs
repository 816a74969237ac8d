//! Whether a witness is near enough. Its distance shows only when a control-plane host is lost and every majority needs its vote.

use khactl_errors::codes;
use khactl_model::spec::{ClusterSpec, EtcdProfile, Mode};

use super::{Finding, Level};
use crate::failover::lease_profile::Delay;

const CHECK: &str = "witness";

/// `round_trip_us` is the longest one between the witness and another host.
pub fn check(spec: &ClusterSpec, witness: &str, round_trip_us: Option<u32>) -> Finding {
    let Some(round_trip_us) = round_trip_us else {
        return Finding::new(
            Level::Info,
            CHECK,
            codes::WITNESS_DISTANCE_UNKNOWN,
            format!("the round trip to the witness {witness} was not measured"),
            "allow ICMP echo between the hosts; before a join, name the other hosts with --peer",
        );
    };
    let delay = Delay {
        round_trip_us,
        lateness_us: 0,
    };
    let (mut exceeded, mut advice) = (Vec::new(), Vec::new());
    if !delay.supports(spec.vip.lease_ms()) {
        exceeded.push(format!("a lease of {} ms", spec.vip.lease_ms()));
        advice.push(delay.profile().map_or_else(
            || "use a nearer witness".to_owned(),
            |profile| format!("set vip.profile to {}", profile.name()),
        ));
    }
    let distance_ms = round_trip_us.div_ceil(1_000);
    let heartbeat_ms = spec.control_plane.etcd.heartbeat_ms();
    if spec.control_plane.mode == Mode::Managed && distance_ms > heartbeat_ms {
        exceeded.push(format!("etcd's heartbeat of {heartbeat_ms} ms"));
        advice.push(if distance_ms <= EtcdProfile::Standard.heartbeat_ms() {
            "use etcd's standard profile".to_owned()
        } else {
            format!(
                "set heartbeat-interval to at least {distance_ms} in controlPlane.etcd.extraArgs, with an election-timeout of ten times that"
            )
        });
    }
    let text = format!("the round trip to the witness {witness} takes up to {distance_ms} ms");
    if exceeded.is_empty() {
        return Finding::fine(CHECK, text);
    }
    Finding::new(
        Level::Warning,
        CHECK,
        codes::WITNESS_TOO_FAR,
        format!("{text}, which is too long for {}", exceeded.join(" and ")),
        advice.join(", and "),
    )
}
