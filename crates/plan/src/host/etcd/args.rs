//! etcd's arguments, for 3.4 to 3.7. History is compacted by the API server, not by etcd.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use khactl_model::component::ComponentName;
use khactl_model::spec::EtcdProfile;

use crate::host::cx::Cx;
use crate::host::flags::Flags;
use crate::version::{Release, numbers};

/// etcd's health and metrics endpoint. It has no TLS, so it is on loopback only.
const METRICS_URL: &str = "http://127.0.0.1:2381";
/// How often etcd compares its members' hashes unless khad does: rarely enough to be cheap, and often enough to find corruption before the last good
/// backup expires.
const CORRUPT_CHECK_TIME: &str = "4h";
/// Log entries between two snapshots. etcd keeps them in memory, and its default of 100,000 takes too much on a control-plane host.
pub(crate) const SNAPSHOT_COUNT: u64 = 10_000;
/// As kubeadm sets it. With etcd's ten minutes, the API server's caches of quiet resources fall behind compaction.
const WATCH_PROGRESS_INTERVAL: &str = "5s";
/// The first release with a flag for that.
const WATCH_PROGRESS_SINCE: Release = (3, 4, 11);
/// The first release with feature gates, and with flags that lack the prefix `experimental-`. 3.7 has no others.
const STABLE_FLAGS_SINCE: Release = (3, 6, 0);

/// Why the arguments are not known yet. A bundle can arrive between planning and starting, and a member that started without
/// its release's flags would then need a rollout.
pub(crate) fn undetermined(cx: &Cx<'_>) -> Option<String> {
    let bundle = cx.bundle(ComponentName::Etcd)?;
    cx.facts
        .etcd_version
        .is_none()
        .then(|| format!("the manifest of the bundle {bundle} is missing or unreadable"))
}

/// The arguments of this host's member.
pub(crate) fn render(cx: &Cx<'_>) -> Vec<String> {
    let host = cx.host;
    let pki = cx.paths.pki("etcd");
    let client = host.etcd_client_url();
    let peer = host.etcd_peer_url();
    let local = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2379);
    let mut flags = Flags::default();
    flags
        .set("name", &host.name)
        .set("data-dir", cx.paths.etcd_data())
        .set("listen-client-urls", format!("https://{local},{client}"))
        .set("advertise-client-urls", client)
        .set("listen-peer-urls", &peer)
        .set("initial-advertise-peer-urls", &peer)
        .set("initial-cluster", &host.etcd.initial_cluster)
        .set("initial-cluster-state", initial_state(cx))
        .set("initial-cluster-token", cluster_id(cx))
        .set("listen-metrics-urls", METRICS_URL)
        .set("client-cert-auth", "true")
        .set("cert-file", format!("{pki}/server.crt"))
        .set("key-file", format!("{pki}/server.key"))
        .set("trusted-ca-file", format!("{pki}/ca.crt"))
        .set("peer-client-cert-auth", "true")
        .set("peer-cert-file", format!("{pki}/peer.crt"))
        .set("peer-key-file", format!("{pki}/peer.key"))
        .set("peer-trusted-ca-file", format!("{pki}/ca.crt"))
        .set("experimental-initial-corrupt-check", "true")
        .set("experimental-corrupt-check-time", CORRUPT_CHECK_TIME)
        .set("snapshot-count", SNAPSHOT_COUNT.to_string());
    let profile = cx.spec.control_plane.etcd.profile;
    if profile != EtcdProfile::Standard {
        flags
            .set("heartbeat-interval", profile.heartbeat_ms().to_string())
            .set("election-timeout", profile.election_ms().to_string())
            // The default from 3.5 on. Without it, a follower that stalls briefly deposes a healthy leader.
            .set("pre-vote", "true");
    }
    let release = cx.facts.etcd_version.as_deref().and_then(numbers);
    if release >= Some(STABLE_FLAGS_SINCE) {
        flags.unset("experimental-initial-corrupt-check");
        flags.unset("experimental-corrupt-check-time");
    }
    let checks_itself = cx.spec.control_plane.etcd.comparison_interval_s().is_none();
    if !checks_itself {
        flags.unset("experimental-corrupt-check-time");
    }
    if super::data::recovers_in_place(cx) {
        // Restarts the data as a single-member cluster. The leader ensures that the flag is dropped before another member joins.
        flags.set("force-new-cluster", "true");
    }
    let mut args = flags.over(&cx.spec.control_plane.etcd.extra_args);
    if let Some(release) = release {
        add_flags_of(release, checks_itself, &mut args);
    }
    args
}

/// Adds the flags whose names depend on the release. etcd exits if it gets both names of a flag, so the operator's is
/// kept, whichever name it has.
fn add_flags_of(release: Release, checks_itself: bool, args: &mut Vec<String>) {
    let stable = release >= STABLE_FLAGS_SINCE;
    let prefix = if stable { "" } else { "experimental-" };
    let mut wanted = Vec::new();
    if stable && checks_itself {
        wanted.push(("corrupt-check-time", CORRUPT_CHECK_TIME));
    }
    if release >= WATCH_PROGRESS_SINCE {
        wanted.push(("watch-progress-notify-interval", WATCH_PROGRESS_INTERVAL));
    }
    for (name, value) in wanted {
        if !is_given(name, args) {
            args.push(format!("--{prefix}{name}={value}"));
        }
    }
    let is_gates = |arg: &str| arg.starts_with("--feature-gates=");
    let gate_given = args
        .iter()
        .any(|arg| is_gates(arg) && arg.contains("InitialCorruptCheck"));
    if stable && !gate_given && !is_given("initial-corrupt-check", args) {
        match args.iter_mut().find(|arg| is_gates(arg)) {
            Some(gates) => gates.push_str(",InitialCorruptCheck=true"),
            None => args.push("--feature-gates=InitialCorruptCheck=true".to_owned()),
        }
    }
}

fn is_given(name: &str, args: &[String]) -> bool {
    let names = [format!("--{name}="), format!("--experimental-{name}=")];
    args.iter()
        .any(|arg| names.iter().any(|name| arg.starts_with(name)))
}

/// `new` only for the first start of the first host; all other members join an existing cluster.
fn initial_state(cx: &Cx<'_>) -> &'static str {
    let host = cx.host;
    let alone = format!("{}={}", host.name, host.etcd_peer_url());
    if !host.etcd.started && host.etcd.initial_cluster == alone {
        "new"
    } else {
        "existing"
    }
}

fn cluster_id<'a>(cx: &Cx<'a>) -> &'a str {
    cx.state.cluster.as_ref().map_or("", |cluster| &cluster.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(release: Release, given: &str) -> String {
        let mut args = given.split_whitespace().map(str::to_owned).collect();
        add_flags_of(release, true, &mut args);
        args.join(" ")
    }

    #[test]
    fn each_release_gets_the_names_that_it_knows() {
        let experimental = "--experimental-watch-progress-notify-interval=5s";
        let stable = "--corrupt-check-time=4h --watch-progress-notify-interval=5s --feature-gates=InitialCorruptCheck=true";
        for (release, expected) in [
            ((3, 4, 10), ""),
            ((3, 4, 11), experimental),
            ((3, 5, 30), experimental),
            ((3, 6, 0), stable),
            ((3, 7, 1), stable),
        ] {
            assert_eq!(completed(release, ""), expected, "{release:?}");
        }
    }

    #[test]
    fn etcd_does_not_compare_its_members_if_khad_does() {
        let mut args = Vec::new();
        add_flags_of((3, 6, 6), false, &mut args);
        assert!(!is_given("corrupt-check-time", &args), "{args:?}");
    }

    #[test]
    fn an_operators_flag_wins_under_either_name() {
        let times = "--experimental-corrupt-check-time=1h --watch-progress-notify-interval=1s";
        for (given, added) in [
            ("--experimental-initial-corrupt-check=false", ""),
            ("--feature-gates=InitialCorruptCheck=false", ""),
            (
                "--feature-gates=CompactHashCheck=true",
                ",InitialCorruptCheck=true",
            ),
        ] {
            let given = format!("{times} {given}");
            assert_eq!(completed((3, 6, 6), &given), format!("{given}{added}"));
        }
    }
}
