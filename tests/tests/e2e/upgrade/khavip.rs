//! The replacement of an outdated khavip waits during a pause, and costs the controllers nothing even if it is slow.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use khactl_model::automation::Action;
use khactl_tests::{Cluster, MayFail, MixedCluster, SOON, Version, now_ms, until};
use tempfile::TempDir;

use super::{HOSTS, await_version};

/// Three times the fence timeout.
const START_DELAY_S: u32 = 3;

#[test]
fn a_slow_replacement_of_khavip_waits_for_the_end_of_a_pause_and_fences_no_controller() {
    let mixed = MixedCluster::boot("e2eslowvip", HOSTS, Version::V0_7);
    let cluster = &mixed.cluster;
    cluster.form(&cluster.spec());
    let slow = binaries_with_a_slow_khavip();
    let (leaders, from_ms) = (until("both lead", SOON, || leaders(cluster)), now_ms());
    let pids = || ["cp1", "cp2", "cp3"].map(|host| cluster.component_pids(host));
    let before = pids();
    cluster.sh("cp1", "khactl automation pause --for 10m");
    for host in cluster.names() {
        mixed.install_from(&host, Version::Current, slow.path());
        until("the replacement is held back", SOON, || {
            let shown = cluster.khactl(&host, &["automation"]).stdout;
            let shown = serde_json::from_str(&shown).ok()?;
            crate::calm::is_held_back(&shown, Action::ReplaceKhavip.rule().name).then_some(())
        });
        cluster.await_ready(HOSTS);
    }
    assert_eq!(pids(), before);

    cluster.serves_during("the replacements", MayFail::AT_MOVES, || {
        cluster.sh("cp1", "khactl automation resume");
        for host in cluster.names() {
            await_version(cluster, &host, Version::Current);
        }
        cluster.await_whole_lease(HOSTS);
        cluster.await_ready(HOSTS);
    });
    for (mut before, mut after) in before.into_iter().zip(pids()) {
        assert_ne!(after.remove("khavip"), before.remove("khavip"));
        assert_eq!(after, before, "a component restarted");
    }
    assert_eq!(self::leaders(cluster), Some(leaders.clone()));
    let fences = [Action::FenceController, Action::ClearLease].map(|action| action.rule().name);
    let mut events = cluster.events_since(from_ms);
    events.retain(|event| fences.contains(&event.action.as_str()));
    assert!(events.is_empty(), "{events:#?}");

    cluster.step("the fence is armed again");
    let (host, _) = leaders[0].split_once('_').unwrap();
    until("khavip fences the leader", SOON, || {
        let fence = cluster.vip_status(host)?.fence?;
        fence.processes.iter().any(|it| it.armed).then_some(())
    });
}

/// The holders of the controller manager's and the scheduler's Leases.
fn leaders(cluster: &Cluster) -> Option<Vec<String>> {
    let get = "khactl kubectl -n kube-system get lease kube-controller-manager kube-scheduler \
               -o jsonpath='{.items[*].spec.holderIdentity}'";
    let shown = cluster.run("cp1", "sh", &["-c", get]).stdout;
    let holders: Vec<_> = shown.split_whitespace().map(str::to_owned).collect();
    (holders.len() == 2).then_some(holders)
}

/// khad starts the khavip that is beside its own binary, so khad is a copy.
fn binaries_with_a_slow_khavip() -> TempDir {
    let (directory, real) = (tempfile::tempdir().unwrap(), Version::Current.binaries());
    for name in ["khad", "khactl", "khactl-lab", "khanode"] {
        fs::copy(real.join(name), directory.path().join(name)).unwrap();
    }
    let script = format!(
        "#!/bin/sh\n[ \"$1\" != run ] || sleep {START_DELAY_S}\nexec '{}/khavip' \"$@\"\n",
        real.display()
    );
    let khavip = directory.path().join("khavip");
    fs::write(&khavip, script).unwrap();
    fs::set_permissions(&khavip, Permissions::from_mode(0o755)).unwrap();
    directory
}
