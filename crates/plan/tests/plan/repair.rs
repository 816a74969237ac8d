//! When the leader repairs a host, and when it must not.

pub(crate) mod corruption;
mod last_copy;

use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName::{Etcd, KubeApiserver};
use khactl_model::facts::ExitFact;
use khactl_model::state::{EtcdStage, OperationState, Part};
use khactl_plan::effect::Effect;
use khactl_plan::operation::{RepairRefusal, begin_repair, is_evicted};

use crate::fake::{FakeCluster, NEVER_READY, parse, started};

pub(crate) fn cluster(hosts: u8) -> FakeCluster {
    FakeCluster::of(hosts)
}

pub(crate) fn rounds(cluster: &mut FakeCluster, count: usize) {
    (0..count).for_each(|_| cluster.round());
}

pub(crate) fn switch_automatic_off(cluster: &mut FakeCluster) {
    let yaml = cluster.spec.to_yaml();
    cluster.spec = parse(&format!("{yaml}  repair: {{automatic: false}}\n"));
}

/// The text of the leader's problems with that code.
pub(crate) fn problem_text(cluster: &FakeCluster, code: &str) -> String {
    let problems = cluster.plan_cluster().problems.into_iter();
    let found = problems.filter(|problem| problem.code == code);
    found.map(|problem| problem.text).collect()
}

pub(crate) fn repairs(cluster: &FakeCluster) -> Vec<(&str, Part, OperationState)> {
    let all = cluster.state.operations.values();
    all.filter_map(|known| Some((known.host_name.as_str(), known.part()?, known.state)))
        .collect()
}

fn lose_etcd_data(cluster: &mut FakeCluster, name: &str) {
    crash_etcd(cluster, name, 1, None);
    cluster.facts.get_mut(name).unwrap().etcd_data = false;
}

fn crash_etcd(cluster: &mut FakeCluster, name: &str, exits: u32, evidence: Option<&str>) {
    let facts = cluster.facts.get_mut(name).unwrap();
    let etcd = facts.processes.get_mut(&Etcd).unwrap();
    (etcd.running, etcd.quick_exits) = (false, exits);
    etcd.exit = Some(ExitFact {
        at_ms: cluster.now_ms,
        how: "exit code 2".to_owned(),
    });
    facts.etcd_damage = evidence.map(str::to_owned);
}

#[test]
fn the_first_host_rejoins_etcd_and_never_starts_a_new_cluster() {
    let mut cluster = cluster(3);
    lose_etcd_data(&mut cluster, "cp1");
    for _ in 0..40 {
        for effect in cluster.plan("cp1").effects {
            if let Effect::EnsureProcess(process) = effect {
                assert!(
                    !process
                        .args
                        .contains(&"--initial-cluster-state=new".to_owned())
                );
            }
        }
        cluster.round();
    }
    assert_eq!(
        repairs(&cluster),
        [("cp1", Part::Etcd, OperationState::Done)]
    );
    assert_eq!(cluster.host("cp1").etcd.stage, EtcdStage::Voter);
    assert!(cluster.runs("cp1", KubeApiserver));
}

#[test]
fn a_damaged_store_is_discarded_only_after_its_eviction() {
    let mut cluster = cluster(3);
    cluster.quarantine(3);
    assert!(problem_text(&cluster, "KHA3292").contains("the store is missing"));
    let mut evicted = false;
    for _ in 0..30 {
        let allowed = cluster.as_leader(|cx| is_evicted(cx, cluster.host("cp3")));
        assert!(!(allowed && cluster.raft.voters.contains(&3)));
        evicted |= allowed;
        cluster.round();
    }
    assert!(evicted && cluster.raft.voters.contains(&3));
    assert_eq!(
        repairs(&cluster),
        [("cp3", Part::Store, OperationState::Done)]
    );
    assert_eq!(cluster.facts["cp3"].etcd_generation, 0, "etcd's data stays");
}

#[test]
fn a_crash_loop_is_repaired_only_with_evidence() {
    for (exits, evidence, repaired) in [
        (9, None, false),
        (2, Some("panic: invalid page"), false),
        (3, Some("panic: invalid page"), true),
    ] {
        let mut cluster = cluster(3);
        crash_etcd(&mut cluster, "cp2", exits, evidence);
        assert_eq!(
            !cluster.plan_cluster().effects.is_empty(),
            repaired,
            "{exits} {evidence:?}"
        );
    }
}

#[test]
fn a_rolled_back_member_is_marked_and_not_started_again() {
    let mut cluster = cluster(3);
    let line = "panic: tocommit(9) is out of range [lastIndex(5)]. Was the raft log corrupted, truncated, or lost?";
    crash_etcd(&mut cluster, "cp2", 1, Some(line));
    cluster.pass(60_000);
    let plan = cluster.plan("cp2");
    let marks = |effect: &Effect| matches!(effect, Effect::WriteFile { path, .. } if path.ends_with("khactl-rolled-back"));
    assert!(
        plan.effects.iter().any(marks) && started(&plan).is_empty(),
        "{plan:?}"
    );

    // After a reboot only the mark is left.
    let facts = cluster.facts.get_mut("cp2").unwrap();
    facts.processes.clear();
    (facts.etcd_damage, facts.etcd_rolled_back) = (None, true);
    assert!(!started(&cluster.plan("cp2")).contains(&Etcd));
    rounds(&mut cluster, 40);
    assert_eq!(
        repairs(&cluster),
        [("cp2", Part::Etcd, OperationState::Done)]
    );
}

#[test]
fn a_slow_or_partitioned_host_is_never_repaired() {
    let mut cluster = cluster(5);
    cluster.silent.insert(2);
    let slow = cluster.facts.get_mut("cp3").unwrap();
    NEVER_READY.clone_into(&mut slow.processes.get_mut(&Etcd).unwrap().digest);
    for _ in 0..20 {
        cluster.wall_s += 3_600;
        cluster.pass(3_600_000);
        cluster.round();
    }
    assert_eq!(repairs(&cluster), []);
    let ask = |name, force| cluster.as_leader(|cx| begin_repair(cx, cluster.host(name), force));
    assert!(matches!(ask("cp2", true), Err(RepairRefusal::Unsafe(_))));
    assert_eq!(ask("cp3", false), Err(RepairRefusal::NoDamage));
}

#[test]
fn nothing_is_repaired_when_two_of_three_hosts_are_damaged() {
    let mut both = cluster(3);
    lose_etcd_data(&mut both, "cp2");
    let mut mixed = both.clone();
    lose_etcd_data(&mut both, "cp3");
    mixed.quarantine(3);
    for (mut cluster, why) in [(both, "no quorum"), (mixed, "only 1 of 3 hosts")] {
        rounds(&mut cluster, 20);
        assert_eq!((repairs(&cluster), cluster.etcd.len()), (vec![], 3));
        assert!(problem_text(&cluster, "KHA3294").contains(why), "{why}");
        let asked = cluster.as_leader(|cx| begin_repair(cx, cluster.host("cp2"), true));
        assert!(matches!(asked, Err(RepairRefusal::Unsafe(_))));
    }
}

#[test]
fn a_repair_that_has_begun_waits_for_the_quorum() {
    let mut cluster = cluster(3);
    lose_etcd_data(&mut cluster, "cp2");
    cluster.round();
    assert!(cluster.state.running(OperationKind::Repair).is_some());
    cluster.silent.insert(3);
    rounds(&mut cluster, 20);
    assert_eq!(cluster.etcd.len(), 3);
    cluster.silent.clear();
    rounds(&mut cluster, 40);
    assert_eq!(
        repairs(&cluster),
        [("cp2", Part::Etcd, OperationState::Done)]
    );
}

#[test]
fn a_member_whose_data_is_put_back_in_time_is_not_evicted() {
    let mut cluster = cluster(3);
    lose_etcd_data(&mut cluster, "cp2");
    cluster.round();
    cluster.facts.get_mut("cp2").unwrap().etcd_data = true;
    (0..5).for_each(|_| cluster.hosts_act());
    rounds(&mut cluster, 10);
    assert_eq!(
        repairs(&cluster),
        [("cp2", Part::Etcd, OperationState::Failed)]
    );
    assert_eq!(cluster.facts["cp2"].etcd_generation, 0);
}

#[test]
fn a_member_whose_host_has_moved_is_evicted_by_its_id() {
    let mut cluster = cluster(3);
    let member_id = cluster.host("cp2").etcd.member_id;
    cluster.state.hosts.get_mut("cp2").unwrap().address = [10, 77, 0, 22].into();
    lose_etcd_data(&mut cluster, "cp2");
    rounds(&mut cluster, 2);
    let effects = cluster.plan_cluster().effects;
    assert!(
        matches!(effects[..], [Effect::EtcdRemove { member_id: id, .. }] if id == member_id),
        "{effects:?}"
    );
}

#[test]
fn two_damaged_hosts_of_five_are_repaired_one_after_the_other() {
    let mut cluster = cluster(5);
    lose_etcd_data(&mut cluster, "cp2");
    lose_etcd_data(&mut cluster, "cp4");
    for _ in 0..80 {
        cluster.round();
        assert!(cluster.etcd.len() >= 3 && cluster.state.running_operations().count() <= 1);
    }
    let hosts: Vec<_> = repairs(&cluster)
        .into_iter()
        .map(|(host, ..)| host)
        .collect();
    assert_eq!(hosts, ["cp2", "cp4"]);
    assert_eq!(cluster.state.running_operations().count(), 0);
    assert!(cluster.etcd.len() == 5 && cluster.etcd.iter().all(|member| !member.learner));
}

#[test]
fn the_same_data_is_not_repaired_again_within_the_interval() {
    let mut cluster = cluster(3);
    for _ in 0..2 {
        lose_etcd_data(&mut cluster, "cp2");
        rounds(&mut cluster, 40);
    }
    assert_eq!(repairs(&cluster).len(), 1);
    assert!(problem_text(&cluster, "KHA3294").contains("minInterval"));
    cluster.wall_s += 600;
    rounds(&mut cluster, 40);
    assert_eq!(repairs(&cluster).len(), 2);
}

#[test]
fn a_repair_that_gives_way_to_one_of_the_store_begins_again_at_once() {
    let mut cluster = cluster(3);
    lose_etcd_data(&mut cluster, "cp3");
    let begin = cluster.as_leader(|cx| begin_repair(cx, cluster.host("cp3"), false));
    cluster.propose(begin.unwrap());
    cluster.quarantine(3);
    rounds(&mut cluster, 80);
    assert_eq!(
        repairs(&cluster),
        [
            ("cp3", Part::Etcd, OperationState::Failed),
            ("cp3", Part::Store, OperationState::Done),
            ("cp3", Part::Etcd, OperationState::Done),
        ]
    );
}

#[test]
fn without_automatic_repair_the_operator_is_told() {
    let mut cluster = cluster(3);
    switch_automatic_off(&mut cluster);
    lose_etcd_data(&mut cluster, "cp2");
    rounds(&mut cluster, 10);
    assert_eq!(repairs(&cluster), []);
    assert!(problem_text(&cluster, "KHA3294").contains("automatic is false"));
}
