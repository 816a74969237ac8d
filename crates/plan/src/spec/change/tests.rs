use super::*;
use khactl_model::spec::{ClusterSpec, ValidSpec};

const SPEC: &str = "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: prod}\nspec:\n  \
        vip: {addresses: [10.77.0.100/24], profile: lan}\n  controlPlane:\n    \
        kubernetesVersion: v1.20.2\n    bundle: /opt/khactl/bundles/v1.20.2\n";

fn parse(text: &str) -> ValidSpec {
    ClusterSpec::parse(text).unwrap_or_else(|problems| panic!("{problems}"))
}

fn changed(from: &str, to: &str) -> Vec<(String, String, String, &'static str)> {
    assert!(SPEC.contains(from), "{from}");
    spec_changes(&parse(SPEC), &parse(&SPEC.replace(from, to)))
        .into_iter()
        .map(|change| {
            let code = change.refusal.map_or("", |refusal| refusal.code);
            (change.path, change.before, change.after, code)
        })
        .collect()
}

#[test]
fn the_endpoint_and_addons_change_without_a_restart() {
    let next = parse(&format!(
        "{SPEC}  endpoint: a.test\n  addons: {{kubeProxy: {{}}}}\n"
    ));
    let changes = spec_changes(&parse(SPEC), &next);
    let paths: Vec<_> = changes.iter().map(|change| change.path.as_str()).collect();
    assert_eq!(
        paths,
        [
            "spec.addons.kubeProxy.enabled",
            "spec.addons.takeOver",
            "spec.endpoint"
        ]
    );
    assert!(changes.iter().all(|change| change.refusal.is_none()) && !changes_arguments(&changes));
}

#[test]
fn failover_and_tracked_addresses_change_without_a_restart() {
    let tracking = SPEC.replace("profile: lan", "profile: lan, track: [10.77.0.1]");
    let next = parse(&format!(
        "{tracking}  failover: {{impairedHosts: report}}\n"
    ));
    for (from, to, before) in [
        (&parse(SPEC), &next, "avoid"),
        (&next, &parse(SPEC), "report"),
    ] {
        let changes = spec_changes(from, to);
        let paths: Vec<_> = changes.iter().map(|change| change.path.as_str()).collect();
        assert_eq!(paths, ["spec.failover.impairedHosts", "spec.vip.track"]);
        assert_eq!(changes[0].before, before);
        assert!(changes.iter().all(|change| change.refusal.is_none()));
        assert!(!changes_arguments(&changes));
    }
}

#[test]
fn a_spec_does_not_differ_from_itself() {
    assert_eq!(spec_changes(&parse(SPEC), &parse(SPEC)), []);
    assert_eq!(
        spec_changes(&parse(SPEC), &parse(&parse(SPEC).to_yaml())),
        []
    );
}

#[test]
fn the_profile_and_the_lease_time_may_change() {
    let fast = changed("profile: lan", "profile: fast");
    assert_eq!(
        fast,
        [("spec.vip.profile".into(), "lan".into(), "fast".into(), "")]
    );
    let exact = changed("profile: lan", "leaseMs: 100");
    assert_eq!(
        exact,
        [
            ("spec.vip.leaseMs".into(), String::new(), "100".into(), ""),
            ("spec.vip.profile".into(), "lan".into(), String::new(), ""),
        ]
    );
}

#[test]
fn everything_of_the_balancer_but_its_port_may_change() {
    for (balancer, path) in [
        ("method: source-hash", "spec.balancer.method"),
        ("weights: {cp2: 3}", "spec.balancer.weights.cp2"),
        ("health: {periodMs: 200}", "spec.balancer.health.periodMs"),
        (
            "limits: {connections: 5000}",
            "spec.balancer.limits.connections",
        ),
    ] {
        let changes = changed(
            "  controlPlane:",
            &format!("  balancer: {{{balancer}}}\n  controlPlane:"),
        );
        let found: Vec<_> = changes
            .iter()
            .map(|(path, _, _, code)| (path.as_str(), *code))
            .collect();
        assert_eq!(found, [(path, "")], "{balancer}");
    }
}

#[test]
fn a_weight_is_given_to_hosts_of_the_cluster_alone() {
    let with = |weights: &str| {
        let balancer = format!("  balancer: {{weights: {{{weights}}}}}\n  controlPlane:");
        parse(&SPEC.replace("  controlPlane:", &balancer))
    };
    let refused = |before: &str, after: &str| -> Vec<String> {
        let mut changes = spec_changes(&with(before), &with(after));
        refuse_weights_of_unknown_hosts(&mut changes, |host| host == "cp1");
        changes
            .into_iter()
            .filter(|change| change.refusal.is_some_and(|r| r.code == "KHA2320"))
            .map(|change| change.path)
            .collect()
    };
    assert_eq!(refused("", "cp1: 2, cp9: 3"), ["spec.balancer.weights.cp9"]);
    // The weight of a removed host must not block other changes.
    assert_eq!(refused("cp9: 3", "cp9: 3, cp1: 1"), Vec::<String>::new());
    assert_eq!(refused("cp9: 3", ""), Vec::<String>::new());
}

#[test]
fn a_list_is_one_value() {
    let [(path, before, after, code)] =
        &changed("profile: lan", "profile: lan, preference: [cp2, cp1]")[..]
    else {
        panic!("more than one change");
    };
    assert_eq!((path.as_str(), *code), ("spec.vip.preference", ""));
    assert_eq!(
        (before.as_str(), after.as_str()),
        ("[]", r#"["cp2","cp1"]"#)
    );
}

fn with_scheduler(arguments: &str) -> ValidSpec {
    let scheduler = format!("    scheduler: {{extraArgs: {{{arguments}}}}}\n    bundle:");
    parse(&SPEC.replace("    bundle:", &scheduler))
}

#[test]
fn arguments_may_change_and_cause_a_restart() {
    let changes = spec_changes(&parse(SPEC), &with_scheduler("v: '2'"));
    let [change] = &changes[..] else {
        panic!("{changes:?}");
    };
    assert_eq!(change.path, "spec.controlPlane.scheduler.extraArgs.v");
    assert_eq!(change.refusal, None);
    assert!(changes_arguments(&changes));
    let probes = SPEC.replace(
        "    bundle:",
        "    etcd: {probes: {liveness: {enabled: false}}}\n    bundle:",
    );
    let changes = spec_changes(&parse(SPEC), &parse(&probes));
    assert!(changes.iter().all(|change| change.refusal.is_none()));
    assert!(!changes.is_empty() && !changes_arguments(&changes));
}

#[test]
fn no_change_of_the_election_makes_two_leaders() {
    let refused = |from: &ValidSpec, to: &ValidSpec| -> Vec<(String, &str)> {
        let changes = spec_changes(from, to).into_iter();
        changes
            .filter_map(|change| Some((change.path, change.refusal?.code)))
            .collect()
    };
    let elsewhere = with_scheduler("leader-elect-resource-name: mine");
    let path = "spec.controlPlane.scheduler.extraArgs.leader-elect-resource-name";
    assert_eq!(
        refused(&parse(SPEC), &elsewhere),
        [(path.to_owned(), "KHA2321")]
    );
    let with = |lease: &str, renew: &str| {
        let times = format!("{{leaseDuration: {lease}, renewDeadline: {renew}}}");
        let scheduler = format!("    scheduler: {{leaderElection: {times}}}\n    bundle:");
        parse(&SPEC.replace("    bundle:", &scheduler))
    };
    let path = "spec.controlPlane.scheduler.leaderElection.leaseDuration";
    let short = with("5s", "3s");
    assert_eq!(
        refused(&parse(SPEC), &short),
        [(path.to_owned(), "KHA2322")]
    );
    let first = with("15s", "3s");
    assert_eq!(refused(&parse(SPEC), &first), []);
    assert_eq!(refused(&first, &short), []);
    // A host has not applied the first change yet.
    assert_eq!(refuse_two_leaders(&parse(SPEC), &short).len(), 1);
    let path = "spec.controlPlane.scheduler.leaderElection.renewDeadline";
    let long = with("60s", "40s");
    assert_eq!(refused(&parse(SPEC), &long), [(path.to_owned(), "KHA2322")]);
}

#[test]
fn a_spec_takes_anothers_arguments_and_nothing_else() {
    let newest = parse(
        &with_scheduler("v: '2'")
            .to_yaml()
            .replace("profile: lan", "profile: fast"),
    );
    let merged = with_arguments_of(&newest, &with_scheduler("v: '3', a: b")).unwrap();
    assert_eq!(merged.vip, newest.vip);
    let arguments = &merged.control_plane.scheduler.extra_args;
    assert_eq!(arguments["v"], "3");
    assert_eq!(arguments["a"], "b");
    assert_eq!(with_arguments_of(&newest, &newest), Some(newest.clone()));
    let none = with_arguments_of(&newest, &parse(SPEC)).unwrap();
    assert!(none.control_plane.scheduler.extra_args.is_empty());
}

#[test]
fn what_cannot_change_at_run_time_is_refused_with_its_reason() {
    for (from, to, path, code) in [
        ("name: prod", "name: test", "metadata.name", "KHA2310"),
        (
            "profile: lan",
            "interface: eth1",
            "spec.vip.interface",
            "KHA2312",
        ),
        (
            "  controlPlane:",
            "  balancer: {port: 8443}\n  controlPlane:",
            "spec.balancer.port",
            "KHA2313",
        ),
        (
            "  controlPlane:",
            "  raft: {heartbeatMs: 50}\n  controlPlane:",
            "spec.raft.heartbeatMs",
            "KHA2315",
        ),
        (
            "kubernetesVersion: v1.20.2",
            "kubernetesVersion: v1.20.3",
            "spec.controlPlane.kubernetesVersion",
            "KHA2317",
        ),
        (
            "    bundle:",
            "    apiServer: {port: 7443}\n    bundle:",
            "spec.controlPlane.apiServer.port",
            "KHA2318",
        ),
        (
            "  controlPlane:",
            "  network: {clusterDomain: example.org}\n  controlPlane:",
            "spec.network.clusterDomain",
            "KHA2319",
        ),
    ] {
        let changes = changed(from, to);
        let found: Vec<_> = changes
            .iter()
            .map(|(path, _, _, code)| (path.as_str(), *code))
            .collect();
        assert_eq!(found, [(path, code)], "{to}");
    }
}
