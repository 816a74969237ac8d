//! Fencing: single decisions, and a simulation in which a StatefulSet's Pod must never run twice.

mod power;
mod restore;
mod simulation;
mod unfenced;

use khactl_errors::codes;
use khactl_model::command::{Command, Entry, OperationKind};
use khactl_model::nodes::{BootConsent, Desired, NodeFacts, NodeReport, Reach};
use khactl_model::spec::{ClusterSpec, ValidSpec};
use khactl_model::state::{
    ClusterState, FenceCommand, FenceStage, NodeRecord, Note, Origin, RecordCommand, SealedSecret,
    TurnCommand, UnsettledRestore,
};
use khactl_plan::nodes::fencing::gate::{LEADER_WAIT_MS, Permission, permission};
use khactl_plan::nodes::fencing::{AT_LIMIT, LOSS_MS, Leases, Remains, Step, Verdict, View};
use khactl_plan::operation::fencing::obstacle;

use crate::engine::begin;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// The entry that stores a note.
fn note<T: Note>(note: &T) -> Command {
    Command::SetSecret(SealedSecret {
        name: T::secret_name(),
        sealed: vec![1],
        public_pem: note.to_json(),
    })
}

/// What a leader knows of three nodes.
#[derive(Clone)]
struct Leader {
    spec: ValidSpec,
    state: ClusterState,
    facts: NodeFacts,
    leases: Leases,
    now_ms: u64,
}

impl Leader {
    fn new(automatic: bool) -> Self {
        let fencing = if automatic {
            ", fencing: {command: [/off]}"
        } else {
            ""
        };
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n{fencing}}}\n"
        );
        let mut state = ClusterState {
            feature_level: khactl_model::state::SUPPORTED_LEVEL,
            ..ClusterState::default()
        };
        for (name, last) in NAMES.into_iter().zip(1..) {
            let record = NodeRecord {
                address: [10, 77, 0, last].into(),
                key_pin: format!("key-{name}"),
                pod_cidrs: Vec::new(),
                admitted_at_ms: 0,
                stopping: false,
            };
            state.nodes.records.insert(name.to_owned(), record);
        }
        Self {
            spec: ClusterSpec::parse(&text).unwrap(),
            state,
            facts: NodeFacts::default(),
            leases: Leases::default(),
            now_ms: 0,
        }
    }

    /// Adds a power-on command and these fields to `spec.nodes.fencing`.
    fn with_power(mut self, fields: &str) -> Self {
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  \
             nodes: {{bundle: /n, fencing: {{command: [/off], powerOnCommand: [/on]{fields}}}}}\n"
        );
        self.spec = ClusterSpec::parse(&text).unwrap();
        self
    }

    /// All nodes have had consent. Then n1 and n2 have been lost for just long enough.
    fn with_lost_nodes() -> Self {
        let mut leader = Self::new(true);
        for name in NAMES {
            leader.hear(name, "first", |_| {});
        }
        leader.apply(leader.view().consents().unwrap()).unwrap();
        for now_ms in (0..=LOSS_MS).step_by(1_000) {
            leader.now_ms = now_ms;
            for name in ["n1", "n2"] {
                leader.lose(name, 0, true);
                leader.leases.observe(name, Some("7".to_owned()), now_ms);
            }
        }
        leader
    }

    fn view(&self) -> View<'_> {
        View {
            spec: &self.spec,
            state: &self.state,
            facts: &self.facts,
            now_ms: self.now_ms,
        }
    }

    fn apply(&mut self, command: impl Into<Command>) -> Option<u64> {
        let entry = Entry {
            actor: String::new(),
            at_ms: self.now_ms.cast_signed(),
            command: command.into(),
        };
        self.state.apply(&entry).ok()
    }

    fn hear(&mut self, name: &str, boot_id: &str, change: impl FnOnce(&mut NodeReport)) {
        let mut report = NodeReport {
            boot_id: boot_id.to_owned(),
            gated: true,
            ..NodeReport::default()
        };
        change(&mut report);
        self.facts
            .reports
            .insert(name.to_owned(), (report, self.now_ms));
        self.facts.reach.insert(name.to_owned(), Reach::Answers);
    }

    fn lose(&mut self, name: &str, since_ms: u64, answered_before: bool) {
        let reach = Reach::Unreachable {
            since_ms,
            answered_before,
        };
        self.facts.reach.insert(name.to_owned(), reach);
    }

    /// A restore on a clean host, whose former member was cp1.
    fn restore(&mut self) -> UnsettledRestore {
        let origin = Origin {
            restored_at_ms: self.now_ms.cast_signed(),
            former_hosts: [("cp1".to_owned(), [10, 77, 0, 11].into())].into(),
        };
        let tokens = Vec::new();
        self.apply(Command::RecordOrigin { origin, tokens });
        self.facts.objects = Some([].into());
        self.state.nodes.fencing.restore.unwrap()
    }

    fn verdict(&self, name: &str) -> Verdict {
        self.view().automatic(name, &self.leases, None)
    }

    fn advance(&mut self, name: &str, id: u64, stage: FenceStage) -> Option<u64> {
        let name = name.to_owned();
        self.apply(FenceCommand::Advance { name, id, stage })
    }
}

#[test]
fn every_doubt_keeps_a_node_powered_on() {
    assert!(matches!(
        Leader::with_lost_nodes().verdict("n1"),
        Verdict::Due(_)
    ));
    let doubts: [fn(&mut Leader); 12] = [
        |leader| leader.spec = Leader::new(false).spec,
        |leader| leader.facts.mass_loss = true,
        |leader| leader.facts.reach.clear(),
        |leader| leader.lose("n1", 1, true),
        |leader| leader.lose("n1", 0, false),
        |leader| leader.facts.reports.get_mut("n1").unwrap().1 = 1,
        |leader| leader.leases.observe("n1", Some("8".to_owned()), LOSS_MS),
        |leader| leader.leases.observe("n1", None, LOSS_MS),
        |leader| leader.now_ms += 10_000,
        |leader| leader.state.nodes.fencing.boots.clear(),
        |leader| {
            let name = "n1".to_owned();
            leader.apply(TurnCommand::SetMaintenance { name, active: true });
        },
        |leader| {
            leader.apply(leader.view().begin("n2", true).unwrap());
        },
    ];
    for (index, doubt) in doubts.into_iter().enumerate() {
        let mut leader = Leader::with_lost_nodes();
        doubt(&mut leader);
        assert!(!matches!(leader.verdict("n1"), Verdict::Due(_)), "{index}");
    }
}

#[test]
fn lost_nodes_that_are_only_reported_stay_on() {
    let mut leader = Leader::with_lost_nodes();
    let text = "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: prod}\nspec:\n  vip: {addresses: [10.77.0.100/24]}\n  \
                controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}\n  nodes: {bundle: /n, fencing: {command: [/off]}}\n  \
                failover: {lostNodes: report}\n";
    leader.spec = ClusterSpec::parse(text).unwrap();
    assert!(matches!(leader.verdict("n1"), Verdict::Refused(_)));
    assert!(leader.view().manual("n1").is_ok());
}

#[test]
fn a_tenth_of_the_nodes_are_fenced_automatically_and_a_removal_frees_a_place() {
    for (nodes, automatic, refused) in [
        (3, true, true),
        (3, false, false),
        (19, true, true),
        (20, true, false),
    ] {
        let mut leader = Leader::with_lost_nodes();
        let record = leader.state.nodes.records["n3"].clone();
        let more = (4..=nodes).map(|index| (format!("n{index}"), record.clone()));
        leader.state.nodes.records.extend(more);
        let id = leader.apply(leader.view().begin("n1", automatic).unwrap());
        leader.advance("n1", id.unwrap(), FenceStage::Off).unwrap();
        let limit = Verdict::Refused(AT_LIMIT.to_owned());
        assert_eq!(leader.verdict("n2") == limit, refused, "{nodes}");
        assert!(leader.view().manual("n2").is_ok());
        let name = "n1".to_owned();
        leader.apply(RecordCommand::Remove { name }).unwrap();
        assert!(matches!(leader.verdict("n2"), Verdict::Due(_)));
    }
}

#[test]
fn a_member_is_fenced_only_while_the_others_have_both_quorums() {
    let mut cluster = begin(OperationKind::Defrag);
    let blocked = |cluster: &crate::fake::FakeCluster, name: &str| {
        cluster.as_leader(|cx| obstacle(cx, name)).is_some()
    };
    assert!(blocked(&cluster, "cp1") && !blocked(&cluster, "cp3"));
    cluster.silent.insert(2);
    cluster.now_ms += 10_000;
    cluster.round();
    assert!(blocked(&cluster, "cp3") && !blocked(&cluster, "n1"));
    assert!(blocked(&begin(OperationKind::Restore), "n1"));
}

#[test]
fn an_operator_cannot_fence_a_node_that_answers_or_has_an_older_agent() {
    let mut leader = Leader::with_lost_nodes();
    let refusal =
        |leader: &Leader, name: &str| leader.view().manual(name).err().map(|one| one.code);
    assert_eq!(refusal(&leader, "n1"), None);
    assert_eq!(refusal(&leader, "n3"), Some(codes::NODE_FENCE_ANSWERS));
    leader.facts.reach.remove("n3");
    assert_eq!(refusal(&leader, "n3"), Some(codes::NODE_FENCE_ANSWERS));
    leader.hear("n3", "first", |report| report.gated = false);
    leader.apply(leader.view().consents().unwrap()).unwrap();
    leader.lose("n3", 0, true);
    assert_eq!(refusal(&leader, "n3"), Some(codes::NODE_FENCE_UNSUPPORTED));
}

#[test]
fn the_log_orders_a_boot_and_a_fence() {
    let mut leader = Leader::with_lost_nodes();
    let fence = leader.view().manual("n1").unwrap();
    leader.hear("n1", "second", |report| report.awaits_consent = true);
    let consent = leader.view().consents().unwrap();

    let mut booted_first = leader.clone();
    booted_first.apply(consent.clone()).unwrap();
    assert_eq!(booted_first.apply(fence.clone()), None);

    leader.apply(fence).unwrap();
    leader.apply(consent).unwrap();
    assert_eq!(leader.state.nodes.fencing.boots["n1"], "first");
    assert_eq!(leader.view().consents(), None);
}

#[test]
fn a_deposed_leaders_command_confirms_no_later_fence() {
    let mut leader = Leader::with_lost_nodes();
    let command = leader.view().begin("n1", true).unwrap();
    let first = leader.apply(command.clone()).unwrap();
    assert_eq!(leader.verdict("n1"), Verdict::Due(command.clone()));
    assert_eq!(leader.apply(leader.view().begin("n2", true).unwrap()), None);
    let second = leader.apply(command).unwrap();
    assert_eq!(leader.advance("n1", first, FenceStage::Off), None);
    assert_eq!(leader.advance("n1", second, FenceStage::Returning), None);
    let id = leader.advance("n1", second, FenceStage::Off).unwrap();
    let name = "n1".to_owned();
    assert_eq!(
        leader.apply(FenceCommand::Cancel {
            name: name.clone(),
            id
        }),
        None
    );
    leader.apply(RecordCommand::Remove { name }).unwrap();
    assert!(leader.state.nodes.fencing.fences.is_empty());
}

#[test]
fn a_node_returns_only_when_it_has_stopped_and_nothing_of_its_pods_remains() {
    let mut leader = Leader::with_lost_nodes();
    let id = leader.apply(leader.view().manual("n1").unwrap()).unwrap();
    let with_pod = Remains {
        pods: 1,
        ..Remains::default()
    };
    assert_eq!(leader.view().step("n1", with_pod), Step::Wait);
    leader.advance("n1", id, FenceStage::Off).unwrap();
    assert_eq!(leader.view().step("n1", with_pod), Step::Evacuate);
    leader.hear("n1", "first", |_| {});
    assert_eq!(leader.view().step("n1", with_pod), Step::Wait);

    leader.hear("n1", "second", |report| report.stopped = true);
    let clear = Remains {
        tainted: true,
        ..Remains::default()
    };
    for remains in [
        Remains {
            attachments: 1,
            ..clear
        },
        Remains {
            cached: true,
            ..clear
        },
    ] {
        assert_eq!(leader.view().step("n1", remains), Step::Wait);
    }
    let Step::Propose(returning) = leader.view().step("n1", clear) else {
        panic!("the node does not return");
    };
    leader.apply(returning).unwrap();
    assert!(matches!(
        leader.view().step("n1", with_pod),
        Step::Propose(_)
    ));
    assert!(matches!(leader.view().step("n1", clear), Step::Release(_)));
}

#[test]
fn only_automatic_fencing_makes_a_boot_wait_for_the_leader_indefinitely() {
    use Permission::{Granted, UnlessMarked, Withheld};
    assert_eq!(permission(&Desired::default(), "new", 0), Granted);
    for (boot, needs_leader, stop, waited_ms, expected) in [
        ("new", true, false, 0, Granted),
        ("old", false, false, LEADER_WAIT_MS - 1, Withheld),
        ("old", false, false, LEADER_WAIT_MS, UnlessMarked),
        ("old", true, false, u64::MAX, Withheld),
        ("new", false, true, u64::MAX, Withheld),
    ] {
        let boot_id = boot.to_owned();
        let desired = Desired {
            gate: Some(BootConsent {
                boot_id,
                needs_leader,
            }),
            stop,
            ..Desired::default()
        };
        assert_eq!(permission(&desired, "new", waited_ms), expected);
    }
}
