//! Node pools with different kubelet settings and bundles, through changes, moves, an upgrade and both kinds of restore.

use khactl_errors::codes;
use khactl_model::spec::POOL_LABEL;
use khactl_tests::{
    BundleCopy, Cluster, LONG, SPEC, built_bundle, bundle_of, bundle_versions, node_bundle_for,
    until,
};

use super::{NODES, ROLLING, await_no_operation, khactl, kubectl};

const OLD: &str = "v1.33.4";
const STORE: &str = "/var/lib/khactl/bundles";

/// Imports a node bundle for another architecture, whose binaries are only ELF headers. Returns its directory.
fn import_foreign(cluster: &Cluster, host: &str, version: &str) -> String {
    let (arch, machine) = if cfg!(target_arch = "x86_64") {
        ("arm64", "267")
    } else {
        ("amd64", "076")
    };
    let header = format!(r"\177ELF\002\001{}\{machine}\000", r"\000".repeat(12));
    let names =
        "kubelet containerd containerd-shim-runc-v2 ctr runc bridge host-local loopback portmap";
    cluster.sh(
        host,
        &format!(
            "cd \"$(mktemp -d)\" && mkdir from && for name in {names}; do printf '{header}' >from/$name; done && \
             khactl bundle create --nodes --kubernetes {version} --arch {arch} --from \"$PWD/from\" --out nodes.tar.gz && \
             khactl bundle import nodes.tar.gz"
        ),
    );
    format!("{STORE}/nodes-{version}-{arch}")
}

/// The directories of the pools `big` and `foreign`.
struct Bundles {
    big: String,
    foreign: String,
}

/// `small` are the fields of that pool; `None` leaves it out.
fn spec(cluster: &Cluster, bundles: &Bundles, small: Option<&str>) -> String {
    let Bundles { big, foreign } = bundles;
    let small = small.map_or_else(String::new, |fields| format!("small: {{{fields}}}, "));
    let fields = format!(
        "controlPlane: none, kubelet: {{extraArgs: {{node-labels: flag=shared}}}}, pools: {{{small}twin: {{}}, \
         foreign: {{bundle: {foreign}}}, big: {{bundle: {big}, taints: ['big:PreferNoSchedule'], \
         kubelet: {{config: {{maxPods: 60}}, extraArgs: {{node-labels: flag=big}}}}}}}}"
    );
    cluster.spec().yaml() + &cluster.node_sections(&fields)
}

fn apply(cluster: &Cluster, spec: &str) -> khactl_tests::Outcome {
    cluster.write("cp1", SPEC, spec);
    khactl(cluster, &format!("config apply --yes -f {SPEC}"))
}

/// For each node: its pool's label, the label from its flag, its Pod limit, and the key of a taint that the spec sets.
fn await_settings(cluster: &Cluster, expected: [&str; 2]) {
    let settings = |name: &str| {
        let node = cluster.object(&[&format!("node/{name}")]);
        let labels = &node["metadata"]["labels"];
        let mut taints = node["spec"]["taints"].as_array().into_iter().flatten();
        let taint = taints.find(|taint| taint["key"] == "big");
        let values = [
            Some(&labels[POOL_LABEL]),
            Some(&labels["flag"]),
            Some(&node["status"]["capacity"]["pods"]),
            taint.map(|taint| &taint["key"]),
        ];
        values
            .map(|value| value.and_then(|value| value.as_str()).unwrap_or("-"))
            .join(" ")
    };
    until(&format!("the nodes have {expected:?}"), ROLLING, || {
        (NODES.map(settings) == expected).then_some(())
    });
}

fn kubelets(cluster: &Cluster) -> [String; 2] {
    NODES.map(|node| {
        let found = cluster.host(node).processes_named("kubelet");
        format!("{:?}", found.first().map(|process| process.pid))
    })
}

/// Waits until n1 is updated. n2 is neither cordoned nor restarted meanwhile.
fn only_n1_is_drained(cluster: &Cluster, change: impl FnOnce()) {
    let (before, mut drained) = (kubelets(cluster), false);
    change();
    until("n1 is drained and updated", ROLLING, || {
        let nodes = cluster.node_list()?;
        assert!(!nodes[1].unschedulable && nodes[1].up_to_date, "{nodes:?}");
        drained |= nodes[0].unschedulable;
        (drained && nodes[0].up_to_date && !nodes[0].unschedulable).then_some(())
    });
    await_no_operation(cluster);
    assert_eq!(kubelets(cluster)[1], before[1]);
}

fn tokens_decide_the_pools(cluster: &Cluster) {
    let token = |pool: &str| cluster.token("cp1", &["--role", "node", "--pool", pool]);
    khactl(cluster, "token create --role node --pool other").refused_with(codes::POOL_UNKNOWN);
    let refused = cluster.join("n1", "cp1", &token("foreign"));
    let cause = refused.refused_with(codes::BUNDLE_WRONG_ARCHITECTURE).wrong;
    assert!(cause.contains("of pool foreign"), "{cause}");
    for (node, pool) in NODES.into_iter().zip(["small", "big"]) {
        cluster.join(node, "cp1", &token(pool)).ok();
    }
    cluster.await_nodes(&NODES);
    await_settings(cluster, ["small shared 40 -", "big big 60 big"]);
    cluster.step("each node has the settings of its token's pool");
}

fn a_wrong_flag_stops_at_its_node(cluster: &Cluster, bundles: &Bundles) {
    let wrong = "kubelet: {extraArgs: {no-such-flag: '1'}}";
    apply(cluster, &spec(cluster, bundles, Some(wrong))).ok();
    until("the status names the flag", ROLLING, || {
        let status = cluster.leaders_status()?;
        let mut problems = status.problems.iter();
        let named = problems.any(|found| found.host == "n1" && found.text.contains("no-such-flag"));
        (named && status.operations.iter().any(|found| found.paused)).then_some(())
    });
    cluster.await_node("n1", "serves with its old flags", |node| {
        node.ready && !node.unschedulable
    });
    cluster.step("n1 has rejected an unknown flag");
}

fn a_node_moves(cluster: &Cluster) {
    khactl(cluster, "node move n1 --pool foreign").refused_with(codes::POOL_WRONG_ARCHITECTURE);
    khactl(cluster, "node move cp1 --pool twin").refused_with(codes::POOL_NOT_FOR_HOST);
    only_n1_is_drained(cluster, || {
        let moved = khactl(cluster, "node move n1 --no-pool").ok();
        assert!(
            moved.replace(' ', "").contains(r#""drains":true"#),
            "{moved}"
        );
    });
    await_settings(cluster, ["- shared 110 -", "big big 60 big"]);
    let before = kubelets(cluster);
    let moved = khactl(cluster, "node move n1 --pool twin").ok();
    assert!(
        moved.replace(' ', "").contains(r#""drains":false"#),
        "{moved}"
    );
    await_settings(cluster, ["twin shared 110 -", "big big 60 big"]);
    cluster.await_nodes(&NODES);
    assert_eq!(kubelets(cluster), before);
    cluster.step("n1 is drained only for the move that changes its configuration");
}

/// Returns the new directory of the pool `foreign`.
fn upgrade(cluster: &Cluster, new: [&BundleCopy; 3]) -> String {
    let version = bundle_versions().0;
    let foreign = import_foreign(cluster, "cp1", &version);
    let [members, shared, big] = new.map(BundleCopy::path);
    let target = format!(
        "--no-emulation --bundle {members} --node-bundle {shared} --pool-bundle foreign={foreign}"
    );
    let plan = khactl(cluster, &format!("upgrade plan {target}")).ok();
    assert!(plan.contains("pool big stays on"), "{plan}");
    khactl(
        cluster,
        &format!("upgrade apply --yes {target} --pool-bundle big={big}"),
    )
    .ok();
    cluster.await_nodes(&NODES);
    let versions = kubectl(cluster, "get nodes -o=jsonpath={..kubeletVersion}");
    assert_eq!(versions.matches(&version).count(), 2, "{versions}");
    let stored = khactl(cluster, "config show").ok();
    assert!(
        [&shared, &big, &foreign]
            .iter()
            .all(|directory| stored.contains(*directory)),
        "{stored}"
    );
    cluster.step("both pools are upgraded");
    foreign
}

fn pools_survive_restores(cluster: &Cluster, foreign: &str) {
    let scratch = tempfile::tempdir().expect("a directory");
    let archive = scratch.path().join("archive").display().to_string();
    let assert_pools = || {
        cluster.await_nodes(&NODES);
        let nodes = cluster.node_list().expect("a list");
        assert!(
            nodes.iter().map(|node| &node.pool).eq(["twin", "big"]),
            "{nodes:?}"
        );
    };
    khactl(
        cluster,
        &format!("backup create --unencrypted --out {archive}"),
    )
    .ok();
    khactl(cluster, &format!("backup restore {archive} --yes")).ok();
    assert_pools();
    cluster.host("cp1").kill().expect("a power cut");
    cluster
        .khactl("cp2", &["backup", "restore", &archive, "--yes"])
        .ok();
    assert_pools();
    cluster.step("the nodes keep their pools through both kinds of restore");

    import_foreign(cluster, "cp2", &bundle_versions().0);
    cluster.join("cp3", "cp2", &cluster.token("cp2", &[])).ok();
    let kubelet = format!("{foreign}/kubelet");
    until("cp3 has copied the foreign bundle", LONG, || {
        let found = cluster.run("cp3", "test", &["-f", &kubelet]);
        found.is_ok().then_some(())
    });
}

/// cp2 and cp3 stay idle until the last restore.
#[test]
fn long_two_pools_change_apart_and_go_through_an_upgrade() {
    let old = bundle_of(OLD);
    let cluster = Cluster::boot_with_nodes("pools", 3, 2, &old);
    let big = BundleCopy::of(&node_bundle_for(&old));
    let bundles = Bundles {
        big: big.path(),
        foreign: import_foreign(&cluster, "cp1", OLD),
    };
    let with_limit = |pods: u8| {
        let fields = format!("kubelet: {{config: {{maxPods: {pods}}}}}");
        spec(&cluster, &bundles, Some(&fields))
    };
    cluster.init_with("cp1", &with_limit(40)).ok();
    cluster.client_kubeconfig("cp1");
    tokens_decide_the_pools(&cluster);
    apply(&cluster, &spec(&cluster, &bundles, None)).refused_with(codes::POOL_IN_USE);

    a_wrong_flag_stops_at_its_node(&cluster, &bundles);
    only_n1_is_drained(&cluster, || {
        cluster.write("cp1", SPEC, &with_limit(45));
        let on_terminal = format!("echo y | script -qec 'khactl config apply -f {SPEC}' /dev/null");
        let notes = cluster.sh("cp1", &on_terminal);
        assert!(notes.contains("drains nodes, which evicts"), "{notes}");
        assert!(notes.contains("1 of 2 nodes in turn (n1)"), "{notes}");
    });
    await_settings(&cluster, ["small shared 45 -", "big big 60 big"]);
    cluster.step("a change of one pool has drained only its node");
    a_node_moves(&cluster);

    let new_nodes = node_bundle_for(&built_bundle());
    let new = [&built_bundle(), &new_nodes, &new_nodes].map(|bundle| BundleCopy::of(bundle));
    let foreign = upgrade(&cluster, new.each_ref());
    await_settings(&cluster, ["twin shared 110 -", "big big 60 big"]);
    pools_survive_restores(&cluster, &foreign);
}
