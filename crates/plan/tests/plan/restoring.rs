//! A restore on a running cluster: what it checks first, when it rolls back, when it ends, and what it blocks.

use khactl_model::command::{Command, OperationKind};
use khactl_model::component::ComponentName::{self, Etcd, KubeApiserver};
use khactl_model::etcd::{EtcdAlarm, EtcdHealth, NOSPACE};
use khactl_model::facts::{ComponentState, CrashFact, Facts, HostReport, UnexpectedExits};
use khactl_model::state::{
    BATCH_LEVEL, EtcdStage, GENERATION, Operation, OperationState, PENDING_READ_KEYS, READ_KEYS,
    SealedSecret,
};
use khactl_model::status::{ClusterStatus, ComponentStatus, EtcdStatus, HostStatus};
use khactl_plan::ClusterCx;
use khactl_plan::maintenance::backup::host_advisories;
use khactl_plan::maintenance::backup::restore::{
    ARCHIVE, Admission, BYTES, ENDPOINT, POINT, REPLACED, RESTORED, SIGNER, SOURCE, admit,
    check_disks, is_unserved_copy, remaining, summary,
};
use khactl_plan::operation::{RestartVerdict, abort, begin_restore, check_defrag, how_to_go_on};
use std::collections::BTreeMap;

use crate::fake::{FakeCluster, WALL_S, healthy_etcd, parse, plan_as_new_leader};

const HOSTS: [&str; 3] = ["cp1", "cp2", "cp3"];
const MIB: u64 = 1 << 20;

fn params(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

/// Three hosts, of which cp2 has begun to restore a database of that size as generation 7.
fn restoring(mib: u64) -> FakeCluster {
    let mut cluster = FakeCluster::of(3);
    cluster.propose(Command::BeginOperation {
        kind: OperationKind::Restore,
        host_name: "cp2".to_owned(),
        params: params(&[
            (GENERATION, "7"),
            (BYTES, &(mib * MIB).to_string()),
            (SOURCE, "/backups"),
            (POINT, "latest"),
            (ARCHIVE, "a1"),
            (RESTORED, "cluster prod as of noon"),
            (REPLACED, "/etcd/replaced-0"),
        ]),
    });
    cluster
}

fn restore(cluster: &FakeCluster) -> (u64, &Operation) {
    let found = cluster.state.operation_of(OperationKind::Restore, "cp2");
    found.unwrap()
}

/// Five seconds pass and everyone acts once. The leader sees each report as `alter` leaves it.
fn round(cluster: &mut FakeCluster, alter: impl Fn(&mut HostReport)) {
    cluster.wall_s += 5;
    cluster.pass(4_500);
    cluster.hosts_act();
    let mut reports = cluster.reports();
    for (report, _) in reports.values_mut() {
        report.etcd_data_bytes = Some(0);
        alter(report);
    }
    let reports = &reports;
    let plan = cluster.as_leader(|cx| plan_as_new_leader(&ClusterCx { reports, ..*cx }));
    for effect in plan.effects {
        cluster.carry_out("cp1", &effect);
    }
}

/// Runs until the restore ends, at most for `limit_s`. `alter` also gets the seconds so far, which are returned.
fn run(cluster: &mut FakeCluster, limit_s: u64, alter: impl Fn(&mut HostReport, u64)) -> u64 {
    let mut seconds = 0;
    while restore(cluster).1.state == OperationState::Running && seconds < limit_s {
        seconds += 5;
        round(cluster, |report| alter(report, seconds));
    }
    seconds
}

/// The component keeps exiting.
fn crash(report: &mut HostReport, name: ComponentName) {
    for found in report.components.iter_mut().filter(|it| it.name == name) {
        (found.state, found.pid) = (ComponentState::BackOff, None);
        found.crash = Some(looping());
    }
}

fn looping() -> CrashFact {
    CrashFact {
        ends: 5,
        looping: true,
        ..CrashFact::default()
    }
}

/// The hosts other than cp2 never get an etcd member that runs.
fn learners_fail(report: &mut HostReport) {
    if report.host_id != 2 {
        crash(report, Etcd);
    }
}

#[test]
fn a_step_before_the_commit_that_makes_no_progress_is_rolled_back() {
    type Alter = fn(&mut HostReport, u64);
    let cases: [(&str, Alter); 4] = [
        ("stop", |report, _| report.components[1].pid = Some(1)),
        ("etcd", |report, _| report.etcd_generation = 0),
        ("members", |report, _| learners_fail(report)),
        // A transfer that fills the disk and starts over.
        ("members", |report, seconds| {
            learners_fail(report);
            report.etcd_data_bytes = Some(seconds % 20 * MIB);
        }),
    ];
    for (step, alter) in cases {
        let mut cluster = restoring(100);
        let seconds = run(&mut cluster, 600, alter);
        let ended = restore(&cluster).1.steps.last().unwrap();
        let cause = format!("the step {step} made no progress");
        assert!(ended.text.contains(&cause), "{step}: {ended:?}");
        assert!((120..300).contains(&seconds), "{step}: {seconds} s");
        cluster.settle(100, |_| 1);
        for host in HOSTS {
            assert_eq!(cluster.facts[host].etcd_generation, 0, "{step}");
            assert!(cluster.runs(host, KubeApiserver), "{step}");
        }
    }
}

#[test]
fn a_database_that_is_still_being_copied_is_progress_also_for_a_new_leader() {
    let mut cluster = restoring(100);
    for (leader, before_s) in [(1, 0), (3, 600)] {
        cluster.elect(leader);
        run(&mut cluster, 600, |report, seconds| {
            learners_fail(report);
            report.etcd_data_bytes = Some((before_s + seconds) / 20 * MIB);
        });
    }
    run(&mut cluster, 200, |_, _| {});
    assert_eq!(restore(&cluster).1.state, OperationState::Done);
}

#[test]
fn a_large_database_gets_time_to_open() {
    let seconds = run(&mut restoring(8_000), 2_000, |report, _| {
        learners_fail(report);
    });
    assert!((620..700).contains(&seconds), "{seconds} s");
}

#[test]
fn the_time_of_a_power_cut_is_no_stall() {
    let mut cluster = restoring(100);
    run(&mut cluster, 80, |report, _| learners_fail(report));
    cluster.wall_s += 3_600;
    cluster.elect(1);
    run(&mut cluster, 60, |report, _| learners_fail(report));
    run(&mut cluster, 200, |_, _| {});
    assert_eq!(restore(&cluster).1.state, OperationState::Done);
}

#[test]
fn a_restore_ends_with_a_quorum_and_one_api_server() {
    let mut cluster = restoring(100);
    run(&mut cluster, 300, |report, _| {
        if report.host_id != 1 {
            crash(report, KubeApiserver);
        }
        if report.host_id == 3 {
            crash(report, Etcd);
        }
    });
    assert_eq!(restore(&cluster).1.state, OperationState::Done);
    assert_ne!(cluster.host("cp3").etcd.stage, EtcdStage::Voter);
}

#[test]
fn a_committed_restore_is_never_rolled_back_and_blocks_no_maintenance() {
    let mut cluster = restoring(100);
    let defrag = |cluster: &FakeCluster| cluster.as_leader(check_defrag);
    assert!(matches!(defrag(&cluster), RestartVerdict::Unsafe(_)));
    run(&mut cluster, 1_200, |report, _| {
        crash(report, KubeApiserver);
    });
    assert!(restore(&cluster).1.finished("commit"));
    assert!(matches!(defrag(&cluster), RestartVerdict::Safe));

    cluster.exit("cp3", Etcd, 1);
    cluster.facts.get_mut("cp3").unwrap().etcd_data = false;
    run(&mut cluster, 200, |report, _| crash(report, KubeApiserver));
    let replaced = HOSTS.map(|host| cluster.facts[host].etcd_generation != 7);
    assert_eq!(replaced, [false, false, true], "cp3 is repaired");
    assert!(cluster.runs("cp3", Etcd));
    assert_eq!(restore(&cluster).1.state, OperationState::Running);
}

#[test]
fn a_higher_quota_is_rolled_out_under_nospace_while_no_api_server_starts() {
    for (more, reaches_all) in [("", true), (", snapshot-count: '9'", false)] {
        let mut cluster = restoring(100);
        run(&mut cluster, 200, |report, _| crash(report, KubeApiserver));
        let mut tree = serde_json::to_value(&cluster.spec).unwrap();
        tree["spec"]["controlPlane"]["etcd"]["extraArgs"] = "ARGUMENTS".into();
        let arguments = format!("{{quota-backend-bytes: '4294967296'{more}}}");
        let yaml = tree.to_string().replace("\"ARGUMENTS\"", &arguments);
        cluster.propose(Command::ChangeArguments {
            based_on: 1,
            yaml: parse(&yaml).to_yaml(),
            why: String::new(),
        });
        cluster.starts.clear();
        run(&mut cluster, 300, |report, _| {
            crash(report, KubeApiserver);
            if let Some(health) = &mut report.etcd {
                (health.db_bytes, health.free_bytes) = (health.quota_bytes, 0);
                health.alarms = vec![EtcdAlarm {
                    kind: NOSPACE.to_owned(),
                    member_id: "0".to_owned(),
                }];
            }
        });
        let restarted = HOSTS.map(|host| cluster.starts.contains_key(&(host.to_owned(), Etcd)));
        assert_eq!(restarted, [reaches_all; 3], "{more}");
        assert_eq!(cluster.state.arguments.hosts.is_empty(), reaches_all);
        assert_eq!(cluster.state.specs.len(), 2, "it is not rolled back");
    }
}

#[test]
fn only_the_same_command_continues_an_unfinished_restore() {
    let mut cluster = restoring(100);
    let id = restore(&cluster).0;
    let ask = |cluster: &FakeCluster, pairs: &[(&str, &str)]| {
        let now_ms = (cluster.wall_s - WALL_S) * 1000;
        admit(&cluster.state, &params(pairs), now_ms)
    };
    let same = [(SOURCE, "/backups/"), (POINT, "latest")];
    let (_, running) = cluster.state.operations.iter_mut().next_back().unwrap();
    running
        .params
        .extend(params(&[(ENDPOINT, ""), (SIGNER, "a1")]));
    let others: [&[_]; 5] = [
        &[(SOURCE, "/other"), (POINT, "latest")],
        &[(SOURCE, "/backups"), (POINT, "revision 5")],
        &[(SOURCE, "/backups"), (POINT, "latest"), (ARCHIVE, "b2")],
        &[
            (SOURCE, "/backups"),
            (POINT, "latest"),
            (ENDPOINT, "https://other"),
        ],
        &[(SOURCE, "/backups"), (POINT, "latest"), (SIGNER, "b2")],
    ];
    for committed in [false, true] {
        while committed && !restore(&cluster).1.finished("commit") {
            round(&mut cluster, |_| {});
        }
        assert_eq!(ask(&cluster, &same), Admission::Follow(id));
        for other in others {
            let Admission::Refuse { cause, advice } = ask(&cluster, other) else {
                panic!("{other:?} is accepted");
            };
            assert!(cause.contains("as of noon"), "{cause}");
            assert_eq!(advice.contains("operation abort"), !committed, "{advice}");
        }
    }
    run(&mut cluster, 120, |report, _| crash(report, KubeApiserver));
    assert_eq!(ask(&cluster, others[0]), Admission::Supersede(id));
    assert_eq!(ask(&cluster, &same), Admission::Follow(id));
    run(&mut cluster, 100, |_, _| {});
    assert_eq!(ask(&cluster, others[0]), Admission::Begin);
    let last_line = summary(restore(&cluster).1);
    for part in ["as of noon", "backup restore /etcd/replaced-0` on cp2"] {
        assert!(last_line.contains(part), "{last_line}");
    }
}

#[test]
fn only_copies_of_a_restore_that_was_rolled_back_are_deleted() {
    let deleted = |cluster: &FakeCluster, generation| {
        HOSTS.map(|host| is_unserved_copy(&cluster.state, cluster.host(host), generation))
    };
    let mut cluster = restoring(100);
    run(&mut cluster, 60, |report, _| learners_fail(report));
    assert_eq!(deleted(&cluster, 7), [false; 3]);

    let (id, mut committed) = (restore(&cluster).0, cluster.clone());
    run(&mut committed, 200, |report, _| {
        crash(report, KubeApiserver);
    });
    let superseding = begin_restore("cp1", params(&[]), Some(id), keys(""), None);
    committed.propose(superseding[0].clone());
    assert_eq!(deleted(&committed, 7), [false; 3]);

    cluster.propose(abort(&cluster.state, id, "test"));
    assert_eq!(deleted(&cluster, 7), [true, false, true]);
    assert_eq!(deleted(&cluster, 0), [false; 3]);
    cluster.state.hosts.get_mut("cp1").unwrap().etcd.alone = true;
    assert_eq!(deleted(&cluster, 7), [false, false, true], "a recovery");
}

fn keys(content: &str) -> SealedSecret {
    SealedSecret {
        name: READ_KEYS.to_owned(),
        sealed: content.into(),
        public_pem: String::new(),
    }
}

/// The log entries of a restore from `host`, with a note that has the host's name.
fn entries(cluster: &FakeCluster, host: &str, generation: &str, content: &str) -> Vec<Command> {
    let note = Command::SetSecret(SealedSecret {
        name: "note/test".to_owned(),
        ..keys(host)
    });
    let params = params(&[(GENERATION, generation)]);
    let commands = begin_restore(host, params, None, keys(content), Some(note));
    cluster.state.entries_for(commands).unwrap()
}

#[test]
fn the_loser_of_two_restores_changes_nothing_in_any_order_of_their_entries() {
    for level in [BATCH_LEVEL - 1, BATCH_LEVEL] {
        // Each bit says whose entry is next.
        for order in 0..64_usize {
            let mut cluster = FakeCluster::at_level(level, 3);
            let mut alone = cluster.clone();
            let both = [
                entries(&cluster, "cp1", "7", "old key"),
                entries(&cluster, "cp2", "8", ""),
            ];
            let mut left = both.clone();
            for whose in (0..6).map(|bit| (order >> bit) & 1).chain([0, 1].repeat(3)) {
                let own = &mut left[whose];
                if !own.is_empty() && cluster.try_propose(own.remove(0)).is_err() {
                    own.clear();
                }
            }
            for entry in both[order & 1].clone() {
                alone.propose(entry);
            }
            alone.state.audit.clone_from(&cluster.state.audit);
            assert_eq!(cluster.state, alone.state, "level {level}, {order:06b}");
        }
    }
}

#[test]
fn a_change_whose_last_command_is_refused_leaves_nothing() {
    let mut cluster = restoring(100);
    cluster.state.feature_level = BATCH_LEVEL - 1;
    let refused = Command::AbortRemoval { operation: 99 };
    let commands = vec![Command::SetSecret(keys("a")), refused];
    assert!(cluster.state.entries_for(commands.clone()).is_err());
    cluster.raise_level(BATCH_LEVEL);
    let mut before = cluster.state.clone();
    assert!(cluster.try_propose(Command::Batch(commands)).is_err());
    before.audit.clone_from(&cluster.state.audit);
    assert_eq!(cluster.state, before);
}

#[test]
fn a_restore_stops_nothing_without_its_own_keys() {
    for (count, outcome) in [(1, OperationState::Failed), (3, OperationState::Done)] {
        let mut cluster = FakeCluster::at_level(BATCH_LEVEL - 1, 3);
        cluster.propose(Command::SetSecret(SealedSecret {
            name: PENDING_READ_KEYS.to_owned(),
            ..keys("of an aborted restore")
        }));
        for entry in entries(&cluster, "cp2", "7", "own").into_iter().take(count) {
            cluster.propose(entry);
        }
        run(&mut cluster, 200, |_, _| ());
        let (record, is_done) = (restore(&cluster).1, outcome == OperationState::Done);
        assert_eq!(
            (record.state, record.step_began("stop")),
            (outcome, is_done)
        );
        let read_keys = cluster.state.secrets.get(READ_KEYS);
        assert_eq!(read_keys.is_some_and(|it| it.sealed == b"own"), is_done);
    }
}

#[test]
fn an_interrupted_command_offers_the_abort_only_until_the_commit() {
    let mut cluster = restoring(100);
    let id = restore(&cluster).0;
    assert!(how_to_go_on(&cluster.state, id).contains(&format!("khactl operation abort {id}")));
    run(&mut cluster, 200, |report, _| crash(report, KubeApiserver));
    assert!(how_to_go_on(&cluster.state, id).ends_with("cannot be aborted"));
}

fn host(name: &str, state: &str, free_mib: Option<u64>) -> HostStatus {
    HostStatus {
        name: name.to_owned(),
        state: state.to_owned(),
        etcd_free_bytes: free_mib.map(|mib| mib * MIB),
        ..HostStatus::default()
    }
}

#[test]
fn every_other_host_needs_space_for_the_database_and_its_log() {
    let status = ClusterStatus {
        hosts: vec![
            host("first", "ready", Some(0)),
            host("roomy", "degraded", Some(1_200)),
            host("tight", "degraded", Some(1_100)),
            host("older", "ready", None),
            host("off", "silent", None),
            host("gone", "leaving", Some(0)),
        ],
        etcd: vec![EtcdStatus {
            host: "older".to_owned(),
            member_id: String::new(),
            stage: "voter".to_owned(),
            health: Some(EtcdHealth {
                free_bytes: 5 * MIB,
                ..healthy_etcd()
            }),
        }],
        ..ClusterStatus::default()
    };
    let check = check_disks(&status, "first", 1_000 * MIB);
    let named = check.short.iter().map(|line| line.split(' ').next());
    assert_eq!(named.flatten().collect::<Vec<_>>(), ["tight", "older"]);
    assert!(check.short[0].contains("1192 MiB"), "{check:?}");
    assert_eq!(check.unknown, ["off"]);
}

#[test]
fn the_command_reports_the_other_hosts_and_waits_only_for_those_that_are_starting() {
    let mut status = ClusterStatus {
        hosts: vec![
            host("cp1", "ready", None),
            host("cp2", "silent", None),
            host("cp3", "degraded", None),
        ],
        components: vec![ComponentStatus {
            host: "cp3".to_owned(),
            name: "kube-apiserver".to_owned(),
            state: ComponentState::Starting,
            detail: "no answer".to_owned(),
            pid: None,
            crash: None,
            unexpected_exits: UnexpectedExits::default(),
        }],
        ..ClusterStatus::default()
    };
    assert!(remaining(&status).starting);
    status.components[0].crash = Some(looping());
    let rest = remaining(&status);
    let broken = "kube-apiserver of cp3 is not ready: no answer";
    assert_eq!(rest.lines, ["cp2 is silent", broken]);
    assert!(!rest.starting);
}

#[test]
fn status_advises_deleting_replaced_data_only_after_a_verified_backup() {
    let facts = Facts {
        etcd_replaced: vec!["/etcd/replaced-0".to_owned()],
        etcd_replaced_bytes: vec![5 << 20],
        ..Facts::default()
    };
    let advisory = &host_advisories("cp1", &facts)[0];
    assert!(advisory.text.contains("replaced-0 (5 MiB)"), "{advisory:?}");
    let advice = &advisory.advice;
    for command in ["backup restore /etcd/replaced-0", "backup verify"] {
        assert!(advice.contains(command), "{advice}");
    }
}
