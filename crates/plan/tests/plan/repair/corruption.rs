//! Members whose data differs: only a majority of hashes decides which one is replaced, copied or backed up.

use khactl_model::component::ComponentName::Etcd;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{EtcdStage, OperationState, Part, Role};
use khactl_plan::cluster::agreement::{self, Comparison};
use khactl_plan::cluster::periodic_comparison::Timer;
use khactl_plan::operation::{RepairRefusal, begin_repair};
use khactl_plan::{blames_data, startup_hash};
use std::collections::BTreeMap;

use super::{
    cluster, crash_etcd, lose_etcd_data, problem_text, repairs, rounds, switch_automatic_off,
};
use crate::fake::{FakeCluster, healthy_etcd};

pub(crate) const EXIT: &str =
    r#"{"level":"fatal","msg":"discovery failed","error":"b found data inconsistency with peers"}"#;

/// The evidence in the log of a member with that hash that fails the startup check.
pub(crate) fn evidence(hash: u32) -> String {
    let warning = format!(
        r#"{{"level":"warn","msg":"found different hash values from remote peer","local-member-revision":90,"local-member-compact-revision":-1,"local-member-hash":{hash},"remote-peer-hash":1}}"#
    );
    blames_data(&[warning, EXIT.to_owned()]).unwrap()
}

fn hash_of(cluster: &FakeCluster, name: &str) -> u32 {
    let hash = cluster.etcd_hashes.get(&cluster.host(name).id);
    hash.copied().unwrap_or(0)
}

#[test]
fn the_leader_compares_the_members_when_another_host_has_found_a_difference() {
    let cluster = cluster(3);
    let mut reports = cluster.reports();
    assert!(!agreement::is_needed(
        &cluster.state,
        &reports,
        khactl_plan::health::Health::none()
    ));
    reports.get_mut(&2).unwrap().0.etcd_differs = true;
    assert!(agreement::is_needed(
        &cluster.state,
        &reports,
        khactl_plan::health::Health::none()
    ));
}

/// The member of `name` restarts, and exits as long as a running member has another hash.
fn restart(cluster: &mut FakeCluster, name: &str, logs_hash: bool) {
    let own = hash_of(cluster, name);
    let line = if logs_hash {
        evidence(own)
    } else {
        EXIT.to_owned()
    };
    for _ in 0..80 {
        let mut hosts = cluster.state.hosts.keys();
        let differs =
            hosts.any(|other| cluster.runs(other, Etcd) && hash_of(cluster, other) != own);
        if differs && cluster.facts[name].etcd_generation == 0 {
            crash_etcd(cluster, name, 3, Some(&line));
        }
        cluster.round();
    }
}

fn ask(cluster: &FakeCluster, name: &str, force: bool) -> Result<(), RepairRefusal> {
    cluster.as_leader(|cx| begin_repair(cx, cluster.host(name), force).map(drop))
}

fn is_refused(cluster: &FakeCluster, name: &str, because: &str) -> bool {
    matches!(ask(cluster, name, true), Err(RepairRefusal::Unsafe(why)) if why.contains(because))
}

#[test]
fn the_hash_is_read_from_the_log_of_a_failed_start() {
    let mut cluster = cluster(3);
    crash_etcd(&mut cluster, "cp1", 3, Some(&evidence(u32::MAX)));
    assert_eq!(
        startup_hash(&cluster.facts["cp1"]),
        Some((90, -1, u32::MAX))
    );
    let codes: Vec<_> = cluster
        .plan("cp1")
        .problems
        .into_iter()
        .map(|found| found.code)
        .collect();
    assert!(
        codes.contains(&"KHA3260".into()) && !codes.contains(&"KHA3291".into()),
        "{codes:?}"
    );
}

#[test]
fn a_restart_replaces_the_corrupt_member_whichever_one_exits() {
    for (hosts, corrupt) in [(3, 3), (3, 1), (5, 3)] {
        let mut cluster = cluster(hosts);
        cluster.etcd_hashes.insert(corrupt, 8);
        cluster.etcd_leader = corrupt;
        restart(&mut cluster, "cp1", true);
        let name = format!("cp{corrupt}");
        assert_eq!(
            repairs(&cluster),
            [(name.as_str(), Part::Etcd, OperationState::Done)]
        );
        assert!(cluster.etcd_hashes.values().all(|hash| *hash == 0));
        assert!(cluster.state.last_etcd_repair().is_some());
    }
}

#[test]
fn a_member_that_logs_no_hash_is_replaced_only_if_all_others_agree() {
    for (corrupt, replaced) in [(1, 1), (3, 0)] {
        let mut cluster = cluster(3);
        cluster.etcd_hashes.insert(corrupt, 8);
        restart(&mut cluster, "cp1", false);
        assert_eq!(repairs(&cluster).len(), replaced);
        assert_eq!(problem_text(&cluster, "KHA3262").is_empty(), replaced == 1);
    }
}

#[test]
fn nothing_is_replaced_without_a_majority() {
    let mut all_differ = cluster(3);
    all_differ.etcd_hashes = [(2, 7), (3, 8)].into();
    let mut one_lost = all_differ.clone();
    restart(&mut all_differ, "cp1", true);
    lose_etcd_data(&mut one_lost, "cp1");
    rounds(&mut one_lost, 20);
    for cluster in [all_differ, one_lost] {
        assert_eq!(repairs(&cluster), []);
        assert!(problem_text(&cluster, "KHA3262").contains("cp2 has hash 7, cp3 has hash 8"));
        assert!(
            ["cp1", "cp2", "cp3"]
                .iter()
                .all(|name| is_refused(&cluster, name, "hash 7"))
        );
    }
}

#[test]
fn a_repair_stops_if_the_others_turn_out_to_differ() {
    let mut cluster = cluster(3);
    lose_etcd_data(&mut cluster, "cp1");
    cluster.round();
    cluster.etcd_hashes.insert(3, 8);
    rounds(&mut cluster, 20);
    assert_eq!(
        repairs(&cluster),
        [("cp1", Part::Etcd, OperationState::Failed)]
    );
    assert_eq!(cluster.etcd.len(), 3);
}

#[test]
fn an_outvoted_member_loses_the_leadership_at_once_and_is_repaired_once_confirmed() {
    let mut cluster = cluster(3);
    cluster.etcd_hashes.insert(1, 8);
    rounds(&mut cluster, 10);
    assert_eq!((repairs(&cluster), cluster.etcd_leader), (vec![], 2));
    assert!(problem_text(&cluster, "KHA3261").contains("cp1 has hash 8"));
    assert_eq!(ask(&cluster, "cp1", false), Ok(()));
    assert!(is_refused(&cluster, "cp2", "may have good data"));
    cluster.outvoted_for_ms = 30_000;
    rounds(&mut cluster, 40);
    assert_eq!(
        repairs(&cluster),
        [("cp1", Part::Etcd, OperationState::Done)]
    );
}

#[test]
fn no_learner_is_added_while_members_differ() {
    for hosts in [2, 3] {
        let mut cluster = cluster(hosts);
        switch_automatic_off(&mut cluster);
        cluster.etcd_hashes.insert(1, 8);
        cluster.admit(9, Role::ControlPlane);
        rounds(&mut cluster, 40);
        assert_eq!(cluster.host("cp9").etcd.stage, EtcdStage::Absent);
        cluster.etcd_hashes.clear();
        rounds(&mut cluster, 40);
        assert_eq!(cluster.host("cp9").etcd.stage, EtcdStage::Voter);
    }
}

#[test]
fn a_host_with_good_data_is_not_removed_beside_a_corrupt_one() {
    for (hosts, name, force, refused) in [
        (3, "cp2", true, true),
        (3, "cp1", false, false),
        (2, "cp2", false, true),
        (2, "cp1", true, false),
    ] {
        let mut cluster = cluster(hosts);
        cluster.etcd_hashes.insert(1, 8);
        let blocker =
            cluster.as_leader(|cx| agreement::blocks_removal(cx, cluster.host(name), force));
        assert_eq!(blocker.is_some(), refused, "{name} of {hosts}");
    }
}

#[test]
fn a_removal_needs_the_hash_of_every_voter_that_answers() {
    let mut cluster = cluster(3);
    let refusal = |cluster: &mut FakeCluster, hashes: &[u32]| {
        let found = compared(3, hashes, false);
        cluster.as_leader(|cx| agreement::incomplete(cx, &found, cluster.host("cp1")))
    };
    assert_eq!(refusal(&mut cluster, &[7, 7, 7]), None);
    let (why, _) = refusal(&mut cluster, &[7, 7]).unwrap();
    assert!(why.contains("data of cp3 could not"), "{why}");

    crash_etcd(&mut cluster, "cp3", 3, None);
    switch_automatic_off(&mut cluster);
    rounds(&mut cluster, 2);
    assert_eq!(refusal(&mut cluster, &[7, 7]), None);
}

#[test]
fn a_member_is_not_evicted_without_space_for_a_second_database() {
    let mut cluster = cluster(3);
    let health = cluster.etcd_health.entry(2).or_insert_with(healthy_etcd);
    health.free_bytes = 130 << 20;
    assert!(is_refused(&cluster, "cp2", "needs 138 MiB"));
    assert_eq!(ask(&cluster, "cp3", true), Ok(()));
}

fn compared(voters: u64, hashes: &[u32], alarm: bool) -> Comparison {
    Comparison {
        voters: (1..=voters).map(|id| (id, 0)).collect(),
        hashes: (1..).zip(hashes.iter().copied()).collect(),
        alarm,
        ..Comparison::default()
    }
}

#[test]
fn a_backup_avoids_members_outside_the_majority_once_something_points_to_corruption() {
    for (voters, hashes, alarm, suspects) in [
        (1, &[][..], false, &[][..]),
        (1, &[], true, &[1]),
        (3, &[7], false, &[]),
        (3, &[7, 7], false, &[]),
        (3, &[7, 7], true, &[3]),
        (3, &[8, 7, 7], false, &[1]),
        (3, &[8, 7], false, &[1, 2, 3]),
        (5, &[8, 7, 7], false, &[1, 2, 3, 4, 5]),
    ] {
        let found = Vec::from_iter(compared(voters, hashes, alarm).suspects());
        assert_eq!(found, suspects, "{hashes:?} of {voters}");
    }
}

#[test]
fn only_hashes_of_the_same_revisions_are_compared() {
    let hashes = BTreeMap::from([
        (1, (9, 5, 7)),
        (2, (9, 2, 8)),
        (3, (9, 5, 7)),
        (4, (8, 5, 6)),
    ]);
    assert_eq!(agreement::comparable(&hashes), [(1, 7), (3, 7)].into());
}

#[test]
fn a_difference_is_confirmed_only_while_the_same_member_is_outvoted() {
    let at = |at_ms, hashes: &[u32]| Comparison {
        at_ms,
        ..compared(3, hashes, false)
    };
    let second = at(15, &[7, 7, 8]).after(Some(&at(5, &[1, 1, 2])));
    assert_eq!(at(40, &[7, 7, 8]).after(Some(&second)).outvoted_for_ms, 35);
    assert_eq!(at(40, &[8, 7, 7]).after(Some(&second)).outvoted_for_ms, 0);
}

#[test]
fn only_the_leader_compares_periodically_and_only_if_etcd_does_not() {
    let cluster = cluster(3);
    let (state, mut spec) = (&cluster.state, ClusterSpec::clone(&cluster.spec));
    let mut timer = Timer::new(0);
    assert!(!timer.is_due(&spec, state, true, 5_000));
    spec.control_plane.etcd.compare_every_s = Some(0);
    assert!(!timer.is_due(&spec, state, true, 5_000));

    spec.control_plane.etcd.compare_every_s = Some(10);
    let rounds = [
        (true, 9),
        (true, 10),
        (true, 19),
        (false, 20),
        (true, 21),
        (true, 30),
    ];
    let due = rounds.map(|(is_leading, s)| timer.is_due(&spec, state, is_leading, s * 1_000));
    assert_eq!(due, [false, true, false, false, false, true]);

    spec.control_plane.etcd.compare_every_s = Some(4 * 3_600);
    for (hashes, is_repeated) in [(&[7, 7, 7][..], false), (&[7, 7], true)] {
        let found = compared(3, hashes, false);
        timer.finish(&found);
        assert_eq!(
            timer.is_due(&spec, state, true, found.at_ms + 3_600_000),
            is_repeated
        );
    }
}
