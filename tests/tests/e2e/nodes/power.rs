//! A database keeps every commit while its nodes are updated, fenced and switched off. The page cache survives a lab's power cut,
//! so this tests how the volume changes hands, and not whether PostgreSQL flushes it.

mod database;
mod figures;

use std::fs;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use khactl_tests::{Cluster, Fencing, SOON, SetOnDrop, built_bundle, repository, until};

use self::database::Database;
use super::{NODES, ROLLING, await_no_operation, kubectl};

const SITE: [&str; 3] = ["cp1", "n1", "n2"];
const FIELDS: &str = "controlPlane: schedulable, fencing: {command: [/etc/khactl/khactl-fence-agent, 'off'], \
    powerOnCommand: [/etc/khactl/khactl-fence-agent, 'on'], startupGrace: 1m}";
/// How long each step of a host's shutdown may take.
const SHUTDOWN: Duration = Duration::from_secs(3);
const PAUSED: &str = "KHA4740";

#[test]
fn long_postgresql_keeps_its_commits_through_an_update_a_fence_and_a_sites_power_cut() {
    let cluster = Cluster::boot_with_nodes("power", 1, 2, &built_bundle());
    let fencing = Fencing::start(&cluster).unwrap();
    cluster.form_from(&(cluster.spec().yaml() + &cluster.node_sections(FIELDS)));
    cluster.join_nodes();
    cluster.await_nodes(&SITE);
    cluster.deploy_client_pods();
    let (database, stop) = (Database::deploy(&cluster), AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = SetOnDrop(&stop);
        scope.spawn(|| database.commit_until(&stop));
        database.assert_intact("its start");
        figures::print_failed_requests(&cluster, || the_nodes_are_updated(&cluster, &database));
        a_fenced_node_is_powered_on(&cluster, &fencing, &database);
        the_site_is_switched_off_and_on(&cluster, &fencing, &database);
        one_machine_dies_in_a_power_cut(&cluster, &fencing, &database);
    });
}

fn the_nodes_are_updated(cluster: &Cluster, database: &Database<'_>) {
    let old = pod_field(cluster, "metadata.uid");
    let change = "    kubelet: {config: {maxPods: 77}}\n";
    cluster.apply_with(&(cluster.node_sections(FIELDS) + change));
    cluster.step("the node update has begun");
    until("all kubelets have the new limit", ROLLING, || {
        kubectl(cluster, "get nodes -o=jsonpath={..capacity.pods}").find("77 77 77")
    });
    await_no_operation(cluster);
    cluster.await_nodes(&SITE);
    database.assert_intact("the node update");
    assert_ne!(pod_field(cluster, "metadata.uid"), old, "db-0 never moved");
}

fn a_fenced_node_is_powered_on(cluster: &Cluster, fencing: &Fencing<'_>, database: &Database<'_>) {
    let [lost, _] = own_and_other_node(database);
    let address = pod_field(cluster, "status.podIP").parse().unwrap();
    figures::print_recovery_times(cluster, address, || {
        cluster.host(lost).kill().unwrap();
        database.await_sql("select 1");
    });
    assert_ne!(database.node(), lost);
    cluster.await_nodes(&SITE);
    // The fence agent found the machine off.
    assert_eq!(fencing.bmc(lost).requests().unwrap(), ["on"]);
    database.assert_intact("the fence and the power-on");
}

/// The order is the least convenient: one node stops before the pause, the database after the control plane, and the member starts last.
fn the_site_is_switched_off_and_on(
    cluster: &Cluster,
    fencing: &Fencing<'_>,
    database: &Database<'_>,
) {
    let requests = || NODES.map(|node| fencing.bmc(node).requests().unwrap());
    let ([own, other], before) = (own_and_other_node(database), requests());
    // Lab hosts have no systemd of their own, and must not reach the machine's.
    let script = documented("Switching off");
    let script = script.strip_suffix("systemctl poweroff").unwrap();
    for host in [other, "cp1", own] {
        cluster.sh(host, script);
        cluster.host(host).stop(SHUTDOWN).unwrap();
    }
    cluster.step("the site is switched off");
    for host in [own, other, "cp1"] {
        cluster.host(host).start().unwrap();
    }
    cluster.await_nodes(&SITE);
    let printed = cluster.sh("cp1", &documented("Switching on"));
    assert!(printed.contains(PAUSED), "no pause: {printed}");
    cluster.sh("cp1", &documented("Resuming"));
    database.assert_intact("the planned shutdown");
    assert_eq!(requests(), before, "a machine was switched");
}

/// The member loses power first, so it never sees the node fail.
fn one_machine_dies_in_a_power_cut(
    cluster: &Cluster,
    fencing: &Fencing<'_>,
    database: &Database<'_>,
) {
    let [dead, survivor] = own_and_other_node(database);
    let before = fencing.bmc(survivor).requests().unwrap();
    fencing.bmc(dead).set_stuck(true).unwrap();
    for host in SITE {
        cluster.host(host).kill().unwrap();
    }
    cluster.step(&format!("the site has lost power, and {dead} stays off"));
    for host in ["cp1", survivor] {
        cluster.host(host).start().unwrap();
    }
    cluster.await_fenced(dead);
    database.assert_intact("the site's power cut");
    assert_eq!(database.node(), survivor);

    let script = documented("A machine does not return").replace("n1", &format!("{dead} --yes"));
    cluster.sh("cp1", &script);
    until("the leader has deleted the Node", SOON, || {
        let left = kubectl(cluster, "get nodes -o name");
        (left == format!("node/cp1\nnode/{survivor}")).then_some(())
    });
    assert_eq!(fencing.bmc(survivor).requests().unwrap(), before);
    database.assert_intact("the removal");
}

fn own_and_other_node(database: &Database<'_>) -> [&'static str; 2] {
    match database.node().as_str() {
        "n1" => ["n1", "n2"],
        "n2" => ["n2", "n1"],
        found => panic!("the volume is attached to {found:?}"),
    }
}

fn pod_field(cluster: &Cluster, path: &str) -> String {
    kubectl(cluster, &format!("get pod db-0 -o=jsonpath={{.{path}}}"))
}

/// The first shell block under a heading of the procedure.
fn documented(heading: &str) -> String {
    let page = fs::read_to_string(repository().join("docs/operating/site-power.md")).unwrap();
    let (_, section) = page.split_once(&format!("## {heading}\n")).unwrap();
    let (_, block) = section.split_once("```sh\n").unwrap();
    block.split_once("\n```").unwrap().0.to_owned()
}
