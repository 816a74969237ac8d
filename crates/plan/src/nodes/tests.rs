use khactl_model::command::{Command, CreateCluster, Entry, OperationKind};
use khactl_model::facts::Problem;
use khactl_model::nodes::{NODE_SILENT_MS, NodeObject};
use khactl_model::spec::ValidSpec;
use khactl_model::state::{NodeRecord, RecordCommand};

use super::*;

fn spec(nodes: &str, rest: &str) -> ValidSpec {
    let text = format!(
        "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
         controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {nodes}}}\n  {rest}\n"
    );
    ClusterSpec::parse(&text).unwrap()
}

fn apply(state: &mut ClusterState, command: Command) -> u64 {
    let entry = Entry {
        actor: String::new(),
        at_ms: 0,
        command,
    };
    state.apply(&entry).unwrap()
}

fn ranges(text: &str) -> Vec<AddressPrefix> {
    text.split_whitespace()
        .map(|range| range.parse().unwrap())
        .collect()
}

/// The member cp1, and the nodes n1 and n2. Only n1 has a pod range.
fn cluster() -> ClusterState {
    let mut state = ClusterState::default();
    let create = CreateCluster {
        id: "id".into(),
        name: "prod".into(),
        spec_yaml: spec("", "").to_yaml(),
        host_name: "cp1".into(),
        address: [10, 77, 0, 11].into(),
        key_pin: String::new(),
        authorities: Vec::new(),
        secrets: Vec::new(),
    };
    apply(&mut state, Command::CreateCluster(create));
    for (name, octet, range) in [
        ("cp1", 11_u8, ""),
        ("n1", 21, "10.244.1.0/24"),
        ("n2", 22, ""),
    ] {
        let record = NodeRecord {
            address: [10, 77, 0, octet].into(),
            key_pin: name.into(),
            pod_cidrs: ranges(range),
            admitted_at_ms: 0,
            stopping: false,
        };
        state.nodes.records.insert(name.into(), record);
    }
    state
}

fn assignment(spec: &ClusterSpec, state: &ClusterState, name: &str) -> Assignment {
    Assignment::new(spec, state, name, state.nodes.records[name].address)
}

#[test]
fn a_member_without_a_kubelet_gets_only_the_network() {
    let (spec, state) = (
        spec("controlPlane: none", "endpoint: api.example.org"),
        cluster(),
    );
    let common = Common::new(&spec, &state, Some(config(&spec, "digest", "v1.34.3")));
    let all = ["cp1", "n1", "n2"].map(|name| assignment(&spec, &state, name));
    let member = common.desired(&all[0]);
    assert!(member.config.is_none() && common.desired(&all[1]).config.is_some());
    assert_eq!(
        member.trust.endpoints,
        [
            "10.77.0.11:9443",
            "10.77.0.100:9443",
            "api.example.org:9443"
        ]
    );
    let routed: Vec<_> = peers(&spec, all.iter())
        .into_iter()
        .flat_map(|peer| peer.ranges)
        .collect();
    assert_eq!(routed, ranges("198.19.240.1/32 10.244.1.0/24"));
}

#[test]
fn a_turn_reaches_only_its_node_and_never_reboots_a_member() {
    let (spec, mut state) = (spec("", ""), cluster());
    let common = Common::new(&spec, &state, Some(config(&spec, "digest", "v1.34.3")));
    let ids =
        |state: &ClusterState| ["n1", "n2"].map(|name| common.id(&assignment(&spec, state, name)));
    let before = ids(&state);
    let start = Command::StartOperation {
        kind: OperationKind::Restart,
        host_name: String::new(),
    };
    let operation = apply(&mut state, start);
    for (name, boot, told) in [
        ("cp1", Some("a"), None),
        ("n1", Some("b"), Some("b")),
        ("n1", None, None),
    ] {
        let turn = state.nodes.turns.entry(name.into()).or_default();
        (turn.operation, turn.started) = (operation, true);
        turn.reboot_from = boot.map(str::to_owned);
        let own = assignment(&spec, &state, name);
        let desired = common.desired(&own);
        assert_eq!(
            (desired.reboot_from.as_deref(), desired.switch),
            (told, boot.is_none())
        );
        assert!(!Common::new(&spec, &state, None).desired(&own).switch);
    }
    assert_ne!(ids(&state)[0], before[0]);
    assert_eq!(ids(&state)[1], before[1]);
}

#[test]
fn only_the_bundle_and_the_kubelet_settings_cause_a_rollout() {
    let id =
        |nodes: &str, rest: &str, digest: &str| config(&spec(nodes, rest), digest, "v1.34.3").id;
    let plain = id("", "", "a");
    assert_eq!(
        plain,
        id(
            "labels: {a: b}, registryMirrors: {docker.io: 'http://m.test'}",
            "",
            "a"
        )
    );
    let older = config(&spec("", ""), "a", "v1.33.4");
    assert_eq!(older.pause_image, "registry.k8s.io/pause:3.10");
    assert_eq!(older.id, plain);
    assert_ne!(plain, id("", "", "b"));
    assert_ne!(
        plain,
        id("", "addons: {kubelet: {config: {maxPods: 50}}}", "a")
    );
}

#[test]
fn a_pod_range_is_recorded_only_if_it_is_a_free_allocation() {
    let (spec, state) = (spec("", ""), cluster());
    let first = ("n1", "10.244.1.0/24");
    for (oldest_first, expected) in [
        (vec![], None),
        (
            vec![first, ("n2", "10.244.2.0/24")],
            Some(("n2", "10.244.2.0/24")),
        ),
        (vec![("n2", "10.244.1.0/24"), first], None),
        (vec![first, ("n2", "10.77.0.0/24")], None),
        (vec![first, ("n2", "10.244.128.0/17")], None),
        (vec![first, ("n2", "10.244.2.0/24 fd00::/64")], None),
        (vec![("w1", "10.244.2.0/24"), ("n2", "10.244.2.0/24")], None),
        (vec![("n2", "10.244.1.0/24")], Some(("n1", ""))),
        (vec![("n1", "10.0.0.0/8")], Some(("n1", ""))),
    ] {
        let objects = oldest_first
            .iter()
            .zip(0..)
            .map(|(&(name, range), created_at_s)| {
                (
                    name.to_owned(),
                    NodeObject {
                        created_at_s,
                        pod_cidrs: ranges(range),
                        ..NodeObject::default()
                    },
                )
            });
        let expected = expected.map(|(name, range)| RecordCommand::SetPodCidrs {
            name: name.into(),
            pod_cidrs: ranges(range),
        });
        assert_eq!(
            pod_range_changes(&spec, &state, &objects.collect()),
            expected.as_slice(),
            "{oldest_first:?}"
        );
    }
}

#[test]
fn a_node_cannot_join_with_an_address_of_the_cluster() {
    let (spec, state) = (spec("", ""), cluster());
    let fault = |text: &str| address_fault(&spec, &state, text.parse().unwrap());
    assert_eq!(fault("10.77.0.23"), None);
    for text in [
        "10.77.0.100",
        "::ffff:10.77.0.11",
        "10.244.9.1",
        "10.96.0.1",
        "198.19.241.1",
        "127.0.0.1",
        "fd00::1",
    ] {
        assert!(fault(text).is_some(), "{text}");
    }
}

#[test]
fn a_report_is_bounded_and_concerns_only_its_node() {
    let problem = Problem {
        code: String::new(),
        host: "cp1".into(),
        subject: String::new(),
        text: "é".repeat(9_000),
        advice: "a\nb".into(),
    };
    let mut report = NodeReport {
        problems: vec![problem; 50],
        paths: vec![khactl_model::nodes::PeerPath::unmeasured([10, 0, 0, 1].into()); 50],
        ..NodeReport::default()
    };
    sanitize("n1", &mut report);
    assert_eq!(report.problems.len(), REPORT_PROBLEMS_MAX);
    assert_eq!(report.paths.len(), PATHS_MAX);
    let kept = &report.problems[0];
    assert_eq!(
        (&*kept.host, &*kept.advice, kept.text.chars().count()),
        ("n1", "a b", REPORT_TEXT_MAX)
    );
}

#[test]
fn a_rotation_waits_for_every_node_and_names_a_silent_one_first() {
    let (mut state, mut facts) = (cluster(), NodeFacts::default());
    state.keys.revision = 1;
    let mut report = |name: &str, keys_revision: u64, at_ms: u64| {
        let report = NodeReport {
            keys_revision,
            ..NodeReport::default()
        };
        facts.reports.insert(name.into(), (report, at_ms));
        rotation_blocker(&state, &facts, NODE_SILENT_MS)
    };
    assert!(report("cp1", 0, 1).unwrap().contains("khactl remove n1"));
    assert!(report("n1", 1, 0).unwrap().contains("khactl remove n2"));
    assert!(report("n2", 1, 1).unwrap().contains("cp1 is updating"));
    assert_eq!(report("cp1", 1, 1), None);
}

#[test]
fn a_restore_in_place_reaches_the_nodes() {
    let (spec, mut state) = (spec("", ""), cluster());
    let own = assignment(&spec, &state, "n1");
    let before = Common::new(&spec, &state, None).id(&own);
    state.nodes.last_restore = Some(7);
    let common = Common::new(&spec, &state, None);
    assert_ne!(common.id(&own), before);
    assert_eq!(common.desired(&own).last_restore, Some(7));
}

#[test]
fn a_new_network_and_a_new_image_repository_are_noticed() {
    let (plain, labelled) = (spec("", ""), spec("labels: {a: b}", ""));
    assert!(adds_builtin_network(&spec("network: none", ""), &plain));
    assert!(!adds_builtin_network(&plain, &labelled));
    assert!(causes_rollout(
        &plain,
        &spec("", "addons: {imageRepository: mirror.test/k8s}")
    ));
    assert!(!causes_rollout(&plain, &labelled));
}

#[test]
fn the_filter_reaches_the_nodes_without_a_drain() {
    let blocking = spec("blockExternal: true, allowExternalFrom: [192.0.2.0/24]", "");
    assert!(!causes_rollout(&spec("", ""), &blocking));
    let state = ClusterState::default();
    let own = Assignment::new(&blocking, &state, "n1", [10, 77, 0, 21].into());
    let desired = Common::new(&blocking, &state, None).desired(&own);
    let network = desired.network.unwrap();
    assert!(network.block_external);
    assert_eq!(network.allow_external_from[0].to_string(), "192.0.2.0/24");
}

#[test]
fn a_removed_member_keeps_the_node_of_another_kubelet() {
    let mut state = ClusterState::default();
    state.nodes.removed = ["cp2".into(), "n1".into()].into();
    state.nodes.removed_members.insert("cp2".into());
    assert!(!deletes_object(&state, "cp2", ""));
    assert!(deletes_object(&state, "cp2", "key"));
    assert!(deletes_object(&state, "n1", ""));
    assert!(!deletes_object(&state, "n2", "key"));
}
