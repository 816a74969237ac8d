mod lost;
mod paths;

use khactl_errors::codes;
use khactl_model::command::{Command, CreateCluster, Entry, OperationKind};
use khactl_model::nodes::{NodeConfig, NodeObject};
use khactl_model::spec::{AddressPrefix, ValidSpec};
use khactl_model::state::NodeTurn;
use khactl_model::status::{HostStatus, Problem};

use super::*;

const BOOT_MS: u64 = 100_000;
const WALL_MS: i64 = 10_000_000;

/// Healthy nodes, of which cp1 is a member.
struct World {
    spec: ValidSpec,
    state: ClusterState,
    facts: NodeFacts,
}

impl World {
    fn new(settings: &str, nodes: u16) -> Self {
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {settings}}}\n"
        );
        let config = NodeConfig {
            id: "current".into(),
            ..NodeConfig::default()
        };
        let mut world = Self {
            spec: ClusterSpec::parse(&text).unwrap(),
            state: ClusterState::default(),
            facts: NodeFacts {
                since_ms: 1,
                configs: Some(config).into(),
                ..NodeFacts::default()
            },
        };
        world.apply(Command::CreateCluster(CreateCluster {
            id: "00".into(),
            name: "prod".into(),
            spec_yaml: text,
            host_name: "cp1".into(),
            address: [10, 77, 0, 11].into(),
            key_pin: String::new(),
            authorities: Vec::new(),
            secrets: Vec::new(),
        }));
        for index in 0..=nodes {
            let name = if index == 0 {
                "cp1".to_owned()
            } else {
                format!("n{index}")
            };
            let [high, low] = index.to_be_bytes();
            let pod_cidrs = vec![AddressPrefix::new([10, 244 + high, low, 0].into(), 24).unwrap()];
            *world.object(&name) = NodeObject {
                ready: true,
                pod_cidrs: pod_cidrs.clone(),
                ..NodeObject::default()
            };
            let report = NodeReport {
                healthy: true,
                config_id: "current".into(),
                ..NodeReport::default()
            };
            world.facts.reports.insert(name.clone(), (report, BOOT_MS));
            let record = NodeRecord {
                address: [10, 78, high, low].into(),
                key_pin: String::new(),
                pod_cidrs,
                admitted_at_ms: 0,
                stopping: false,
            };
            world.state.nodes.records.insert(name, record);
        }
        world
    }

    fn apply(&mut self, command: Command) -> u64 {
        self.state
            .apply(&Entry {
                actor: "root@cp1".into(),
                at_ms: 0,
                command,
            })
            .unwrap()
    }

    fn object(&mut self, name: &str) -> &mut NodeObject {
        self.facts
            .objects
            .get_or_insert_default()
            .entry(name.to_owned())
            .or_default()
    }

    fn report(&mut self) -> &mut NodeReport {
        &mut self.facts.reports.get_mut("n1").unwrap().0
    }

    fn record(&mut self) -> &mut NodeRecord {
        self.state.nodes.records.get_mut("n1").unwrap()
    }

    fn silence(&mut self) -> &mut Self {
        self.facts.reports.get_mut("n1").unwrap().1 = BOOT_MS - NODE_SILENT_MS;
        self
    }

    fn turn(&mut self, name: &str) -> &mut NodeTurn {
        let operation = self.apply(Command::StartOperation {
            kind: OperationKind::Restart,
            host_name: String::new(),
        });
        let turn = self.state.nodes.turns.entry(name.to_owned()).or_default();
        (turn.operation, turn.since_ms) = (operation, WALL_MS);
        turn
    }

    fn reboot(&mut self, name: &str, since_ms: i64) {
        let turn = self.turn(name);
        (turn.started, turn.since_ms, turn.reboot_from) = (true, since_ms, Some("boot".into()));
    }

    fn mark(&mut self, name: &str) {
        self.state.nodes.maintenance.insert(name.to_owned(), 0);
    }

    fn view(&self) -> NodesView<'_> {
        NodesView {
            spec: &self.spec,
            state: &self.state,
            facts: &self.facts,
            boot_ms: BOOT_MS,
            wall_ms: WALL_MS,
        }
    }

    fn status(&self) -> (ClusterStatus, Coverage) {
        let mut status = ClusterStatus::default();
        let coverage = self.view().describe(&mut status);
        (status, coverage)
    }

    fn codes(&self) -> Vec<String> {
        self.status()
            .0
            .problems
            .into_iter()
            .map(|found| found.code)
            .collect()
    }
}

fn problem(code: &str, host: &str) -> Problem {
    Problem {
        code: code.into(),
        host: host.into(),
        subject: String::new(),
        text: "a\x1b[2J".into(),
        advice: String::new(),
    }
}

#[track_caller]
fn check(change: impl FnOnce(&mut World), state: &str, expected: &[&str]) {
    let mut world = World::new("", 1);
    change(&mut world);
    assert_eq!(world.view().list()[1].state, state);
    assert_eq!(world.codes(), expected);
}

#[test]
fn an_agent_that_does_not_block_other_machines_is_reported() {
    assert!(World::new("blockExternal: false", 1).codes().is_empty());
    let mut world = World::new("blockExternal: true", 1);
    world
        .facts
        .reports
        .get_mut("cp1")
        .unwrap()
        .0
        .blocks_external = true;
    assert_eq!(world.codes(), [codes::OVERLAY_FIELD_IGNORED]);
    world.report().blocks_external = true;
    assert!(world.codes().is_empty());
}

#[test]
fn each_fault_of_a_node_has_its_state_and_problem() {
    check(|_| {}, "ready", &[]);
    check(
        |w| w.silence().record().admitted_at_ms = WALL_MS,
        "silent",
        &[codes::NODE_STATUS_SILENT],
    );
    check(
        |w| w.report().healthy = false,
        "not-ready",
        &[codes::NODE_STATUS_NOT_READY],
    );
    check(
        |w| w.object("n1").ready = false,
        "not-ready",
        &[codes::NODE_STATUS_NOT_READY],
    );
    check(
        |w| w.report().certificates_expire_at_ms = Some(WALL_MS + 1),
        "ready",
        &[codes::NODE_STATUS_CERTIFICATE],
    );
    check(
        |w| w.report().version = "0.1.0".into(),
        "ready",
        &[codes::NODE_STATUS_AGENT_TOO_OLD],
    );
    check(
        |w| w.facts.configs.base = None,
        "ready",
        &[codes::NODE_STATUS_NO_BUNDLE],
    );
    check(
        |w| w.record().pod_cidrs.clear(),
        "ready",
        &[codes::NODE_STATUS_UNREACHED],
    );
    check(
        |w| w.object("n1").pod_cidrs.clear(),
        "ready",
        &[codes::NODE_STATUS_UNREACHED],
    );
}

#[test]
fn planned_absence_is_no_problem_until_it_is_overdue() {
    check(|w| w.silence().mark("n1"), "maintenance", &[]);
    check(|w| w.silence().record().stopping = true, "removing", &[]);
    check(|w| w.turn("n1").started = false, "draining", &[]);
    check(|w| w.silence().turn("n1").started = true, "updating", &[]);
    check(|w| w.silence().reboot("n1", WALL_MS), "rebooting", &[]);
    check(
        |w| w.silence().reboot("n1", 0),
        "silent",
        &[codes::NODE_STATUS_SILENT],
    );
    let join = |world: &mut World| {
        world.facts.reports.remove("n1");
        world.record().admitted_at_ms = WALL_MS;
    };
    check(join, "joining", &[]);
}

#[test]
fn a_foreign_node_is_a_problem_only_on_the_builtin_network() {
    for (settings, count) in [("network: builtin", 1), ("network: none", 0)] {
        let mut world = World::new(settings, 1);
        world.object("w1").ready = true;
        assert_eq!(world.codes(), vec![codes::NODE_STATUS_UNREACHED; count]);
        world.state.nodes.removed.insert("w1".into());
        assert_eq!(world.codes(), [""; 0]);
    }
}

#[test]
fn a_member_without_a_kubelet_is_checked_but_not_listed() {
    let mut world = World::new("controlPlane: none", 1);
    world.facts.objects.as_mut().unwrap().remove("cp1");
    assert_eq!((world.view().list().len(), world.codes().len()), (1, 0));
    world.facts.reports.remove("cp1");
    assert_eq!(world.codes(), [codes::NODE_STATUS_SILENT]);
}

#[test]
fn a_new_leader_neither_raises_nor_resolves_alerts_of_nodes() {
    let mut world = World::new("", 1);
    let earlier = [
        problem(codes::NODE_STATUS_SILENT, "n1"),
        problem(codes::NODE_STATUS_UNREACHED, "w1"),
        problem(codes::NODE_STATUS_NO_BUNDLE, ""),
    ];
    assert!(earlier.iter().all(|found| world.status().1.covers(found)));
    for since_ms in [0, BOOT_MS - 1] {
        world.facts = NodeFacts {
            since_ms,
            ..NodeFacts::default()
        };
        let (status, coverage) = world.status();
        assert_eq!(status.problems, []);
        assert_eq!(world.view().list()[1].state, "unknown");
        assert!(!earlier.iter().any(|found| coverage.covers(found)));
        assert!(coverage.covers(&problem(codes::CRASH_LOOP, "cp1")));
    }
}

#[test]
fn a_thousand_failing_nodes_make_a_short_status() {
    let mut world = World::new("", 1_000);
    for (name, (report, _)) in &mut world.facts.reports {
        report.healthy = name == "cp1";
    }
    let (status, coverage) = world.status();
    assert_eq!(status.problems.len(), 11);
    assert!(status.problems[10].text.contains("990 more"));
    assert!(!coverage.covers(&problem(codes::NODE_STATUS_NOT_READY, "n999")));
    let nodes = status.nodes.unwrap();
    assert_eq!(
        (
            nodes.total,
            nodes.ready,
            nodes.up_to_date,
            nodes.troubled.len()
        ),
        (1_001, 1, 1_001, TROUBLED_MAX)
    );
}

#[test]
fn every_problem_of_a_nodes_host_reaches_the_status_under_its_own_code() {
    for entry in codes::entries().filter(|entry| entry.code.starts_with("KHA42")) {
        let mut world = World::new("", 1);
        world.report().problems = vec![problem(entry.code, "")];
        assert_eq!(world.codes(), [entry.code]);
    }
}

#[test]
fn a_nodes_advisories_about_its_network_keep_their_codes() {
    for code in ["KHA4301", "KHA4312", "KHA4313", "KHA4768"] {
        let mut world = World::new("", 1);
        world.report().advisories = vec![problem(code, "")];
        let shown = world.status().0.advisories;
        assert!(shown.iter().any(|found| found.code == code), "{shown:?}");
    }
}

#[test]
fn the_same_advisory_of_many_nodes_is_shown_once() {
    let mut world = World::new("", 3);
    for (report, _) in world.facts.reports.values_mut() {
        report.advisories = vec![problem(codes::NODE_HOST_POD_OUTSIDE_RANGE, "")];
    }
    let status = world.status().0;
    let mut shown = status.advisories;
    shown.retain(|found| found.code == codes::NODE_HOST_POD_OUTSIDE_RANGE);
    assert_eq!((shown.len(), status.problems.len()), (1, 0));
    assert!(shown[0].text.ends_with("other nodes)"), "{shown:?}");
}

#[test]
fn a_node_cannot_report_a_problem_of_the_control_plane() {
    let mut world = World::new("", 1);
    world.report().problems = vec![problem(codes::ETCD_DAMAGED, "cp1")];
    let shown = world.status().0.problems.remove(0);
    assert_eq!(
        [shown.code, shown.host, shown.text],
        [codes::NODE_STATUS_AGENT_PROBLEM, "n1", "a [2J"]
    );
}

#[test]
fn a_node_agent_may_be_one_release_behind() {
    for (node, leader, too_old) in [
        ("0.3.0", "0.4.9", false),
        ("0.3.9", "0.5.0", true),
        ("0.6.0", "0.5.0", false),
        ("0.9.0", "1.0.0", false),
        ("0.9.0", "1.1.0", true),
    ] {
        assert_eq!(
            problems::is_too_old(node, leader),
            too_old,
            "{node} {leader}"
        );
    }
}

#[test]
fn planned_downtime_shows_lost_redundancy_and_mutes_only_that_host() {
    let mut world = World::new("", 0);
    world.reboot("cp1", 0);
    let lost = problem(codes::AGENT_NOT_REPORTING, "cp1");
    assert!(downtime::mutes(&world.state, &lost, 1));
    assert!(!downtime::mutes(&world.state, &lost, WALL_MS));
    world.mark("cp1");
    let hosts =
        [("cp1", "silent"), ("cp2", "ready"), ("cp3", "ready")].map(|(name, state)| HostStatus {
            name: name.into(),
            state: state.into(),
            raft: "voter".into(),
            ..HostStatus::default()
        });
    let mut status = ClusterStatus {
        hosts: hosts.into(),
        ..ClusterStatus::default()
    };
    downtime::describe(&mut status, &world.state, WALL_MS);
    assert!(
        status.problems[0]
            .text
            .ends_with("tolerates 0 more failures")
    );
    assert_eq!(status.advisories[0].code, codes::NODE_STATUS_MAINTENANCE);
    for (found, muted) in [
        (lost, true),
        (status.problems.remove(0), true),
        (problem(codes::AGENT_NOT_REPORTING, "cp2"), false),
        (problem(codes::TARGET_FAILING, "cp1"), false),
    ] {
        assert_eq!(
            downtime::mutes(&world.state, &found, WALL_MS),
            muted,
            "{found:?}"
        );
    }
}

#[test]
fn a_rebooting_node_shows_only_the_problems_that_a_reboot_does_not_explain() {
    for (code, is_shown) in [
        (codes::REBOOT_COMMAND_FAILED, true),
        (codes::NODE_HOST_SWAP, true),
        (codes::NODE_HOST_PROCESS_DOWN, false),
    ] {
        let mut world = World::new("", 1);
        world.reboot("n1", WALL_MS);
        world.report().problems.push(Problem {
            code: code.to_owned(),
            host: String::new(),
            subject: String::new(),
            text: String::new(),
            advice: String::new(),
        });
        let problems = world.status().0.problems;
        assert_eq!(
            problems.iter().any(|found| found.code == code),
            is_shown,
            "{code}"
        );
    }
}
