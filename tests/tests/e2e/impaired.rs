//! Hosts that are only half broken: the roles leave them, the status names the cause, and nothing moves without a reason.

mod scene;

use std::time::Duration;

use khactl_errors::codes;
use khactl_lab::{Fault, LabOptions, Routing, VIP};
use khactl_tests::{
    Availability, Cluster, FOREIGN_CA, Foreign, MayFail, SOON, Share, binaries_dir, built_bundle,
    until,
};

use scene::{Scene, observe};

const MTU: Fault = Fault::Mtu(1450);
const DELAY: Fault = Fault::Delay(150);
/// Twice the time in which a hard fault is detected.
const HARD: Duration = Duration::from_secs(6);
/// The same for a slow one.
const SLOW: Duration = Duration::from_secs(20);

#[test]
fn the_roles_leave_a_half_connected_host_but_not_for_a_shared_fault_an_overload_or_against_the_spec()
 {
    let scene = Scene::up("e2egray", 3);
    let cluster = &scene.cluster;
    scene.add_gateway();
    scene.gather_roles("cp1");

    let clients = Availability::start(cluster);
    scene.impair(MTU, "cp1");
    // etcd's leader appends this entry and cannot replicate it, which blocks a transfer of its leadership.
    cluster.sh(
        "cp1",
        "printf %0500000d 0 | etcdctl --command-timeout 1s put /large || true",
    );
    scene.await_roles_leave("cp1");
    clients.await_unimpeded();
    scene.await_impaired("cp1", "network");
    scene.await_named(
        codes::HOST_IMPAIRED,
        &["loses packets larger than 1,450 bytes"],
    );
    scene.heal();
    until("cp1 has recorded a move", SOON, || {
        scene.moves().contains(&"cp1".to_owned()).then_some(())
    });
    the_vip_leaves_a_host_without_its_gateway(&scene, &clients);
    clients.assert("a black hole and a lost gateway", MayFail::AT_FAILOVER);

    scene.await_recovered();
    scene.nothing_moves("all hosts lose the gateway", || {
        scene.impair_all(Fault::LostGateway);
        observe(HARD);
        scene.heal();
    });

    cluster.step("a greedy client overloads an API server");
    let mut harm = Vec::new();
    drop(crate::calm::overload(cluster, &mut harm).unwrap());
    assert_eq!(harm, [""; 0]);

    cluster.apply_with("  failover: {impairedHosts: report}\n");
    let host = cluster.holder();
    scene.gather_roles(&host);
    let (other, target) = scene.two_others(&host);
    let (roles, moves) = (scene.roles(&other), scene.moves());
    scene.impair(MTU, &host);
    scene.await_impaired(&host, "network");
    observe(HARD);
    assert_eq!(scene.roles(&other), roles, "the spec says `report`");
    for command in [
        ["vip", "transfer"],
        ["leader", "transfer"],
        ["etcd", "move-leader"],
    ] {
        cluster
            .khactl(&other, &[command[0], command[1], &target])
            .ok();
    }
    scene.await_roles_leave(&host);
    cluster.put("moved-by-hand");
    scene.heal();
    assert_eq!(scene.moves(), moves, "the spec says `report`");
    scene.finish();
}

fn the_vip_leaves_a_host_without_its_gateway(scene: &Scene, clients: &Availability) {
    let holder = scene.cluster.holder();
    scene.impair(Fault::LostGateway, &holder);
    scene.await_vip_leaves(&holder);
    clients.await_unimpeded();
    scene.await_named(codes::GATEWAY_LOST, &[&holder]);
    scene.heal();
}

#[test]
fn long_a_witness_leads_etcd_while_only_it_reaches_both_rooms() {
    let cluster = Cluster::boot("e2egrayrooms", 3);
    cluster.init("cp1").ok();
    for (host, role) in [("cp2", "control-plane"), ("cp3", "witness")] {
        let token = cluster.token("cp1", &["--role", role]);
        cluster.join(host, "cp1", &token).ok();
    }
    cluster.client_kubeconfig("cp1");
    cluster.await_ready(3);
    let scene = Scene::of(cluster);
    let cluster = &scene.cluster;
    scene.gather_roles("cp1");
    cluster.khactl("cp1", &["etcd", "move-leader", "cp2"]).ok();

    let clients = Availability::start(cluster);
    cluster.lab().cut_pair("cp1", "cp2").unwrap();
    until("the witness leads etcd", SOON, || {
        scene.roles("cp1").etcd.filter(|host| host == "cp3")
    });
    clients.await_unimpeded();
    scene.await_named(codes::LINK_IMPAIRED, &["cp1", "cp2"]);
    let term = scene.etcd_term("cp1");
    observe(3 * SLOW);
    assert_eq!(scene.roles("cp1").etcd.as_deref(), Some("cp3"));
    assert_eq!(scene.etcd_term("cp1"), term, "etcd's leader has changed");
    clients.assert("a cut between the rooms", MayFail::AT_FAILOVER);
    scene.heal();
    scene.await_recovered();
    scene.finish();
}

#[test]
fn long_the_roles_leave_a_host_with_a_bad_disk_or_cpu_and_the_clients_a_slow_api_server() {
    let options = LabOptions {
        disks: true,
        binaries_dir: Some(binaries_dir()),
        ..LabOptions::default()
    };
    let scene = Scene::form(Cluster::boot_lab("e2egrayhost", &built_bundle(), options));
    routes_around(&scene, Fault::SlowDisk, "cp1", "disk");
    routes_around(&scene, Fault::StuckDisk, "cp2", "disk");
    routes_around(&scene, Fault::SlowCpu, "cp3", "cpu");
    scene.gather_roles("cp1");
    let (roles, clients) = (scene.roles("cp2"), Availability::start(&scene.cluster));
    scene.impair(Fault::SlowApiServer, "cp1");
    scene.await_impaired("cp1", "api-server");
    clients.await_unimpeded();
    clients.assert("a slow API server", MayFail::AT_FAILOVER);
    scene.heal();
    scene.await_recovered();
    assert_eq!(
        scene.roles("cp2"),
        roles,
        "a slow API server affects no role"
    );
    scene.nothing_moves("all disks are equally slow", || {
        scene.impair_all(Fault::SlowDisk);
        observe(SLOW);
        scene.heal();
    });
    scene.finish();
}

#[test]
fn long_clients_are_served_despite_loss_delay_and_blocked_ports() {
    let scene = Scene::up("e2egraynet", 3);
    routes_around(&scene, Fault::Loss(20), "cp1", "network");
    routes_around(&scene, DELAY, "cp2", "network");
    for (port, host) in [(2380, "cp3"), (6443, "cp1")] {
        scene.gather_roles(host);
        let clients = Availability::start(&scene.cluster);
        scene.impair(Fault::BlockedPort(port), host);
        scene.await_named(codes::HOST_IMPAIRED, &[host]);
        scene.await_vip_leaves(host);
        clients.await_unimpeded();
        clients.assert("a blocked port", MayFail::AT_FAILOVER);
        scene.heal();
        scene.await_recovered();
    }
    scene.finish();
}

#[test]
fn long_nothing_moves_for_a_backup_a_defragmentation_equal_delays_or_a_relapse() {
    let cluster = Cluster::boot("e2egraycalm", 3);
    let share = Share::new(&cluster);
    cluster.form_from(&(cluster.spec().yaml() + &share.spec("")));
    let scene = Scene::of(cluster);
    let cluster = &scene.cluster;
    cluster.sh(
        "cp1",
        "for key in $(seq 50); do head -c 750000 /dev/urandom | base64 | etcdctl put /ballast/$key; done",
    );
    scene.await_recovered();

    scene.nothing_moves("a backup", || {
        cluster.serves_during("a backup", MayFail::NOTHING, || {
            cluster.khactl("cp1", &["backup", "create"]).ok();
            observe(HARD);
        });
    });
    // A defragmentation moves etcd's leadership itself.
    let moves = scene.moves();
    cluster.serves_during("a defragmentation", MayFail::AT_MOVES, || {
        cluster.khactl("cp1", &["etcd", "defrag"]).ok();
        observe(HARD);
    });
    assert_eq!(scene.moves(), moves, "during a defragmentation");
    scene.nothing_moves("all links are equally slow", || {
        scene.impair_all(Fault::Delay(80));
        observe(SLOW);
        scene.heal();
    });

    scene.await_recovered();
    scene.gather_roles("cp1");
    let clients = Availability::start(cluster);
    scene.impair(MTU, "cp1");
    scene.await_roles_leave("cp1");
    scene.await_leases_leave("cp1");
    scene.heal();
    clients.await_unimpeded();
    scene.nothing_moves("the fault comes and goes", || {
        // The last pause outlasts the first recovery time.
        for pause in [HARD / 2, HARD, SLOW] {
            observe(pause);
            scene.impair(MTU, "cp1");
            observe(HARD);
            scene.heal();
        }
    });
    clients.assert("a fault that comes and goes", MayFail::AT_FAILOVER);
    scene.finish();
}

#[test]
fn long_a_rolling_restart_stops_no_healthy_host_while_another_is_impaired() {
    let scene = Scene::up("e2egrayroll", 3);
    let cluster = &scene.cluster;
    let etcd = |host: &str| cluster.component_pids(host).remove("etcd");
    let healthy = || [etcd("cp1"), etcd("cp2")];
    scene.gather_roles("cp1");
    let clients = Availability::start(cluster);
    scene.impair(DELAY, "cp3");
    scene.await_impaired("cp3", "network");

    let (before, impaired) = (healthy(), etcd("cp3"));
    cluster
        .khactl("cp1", &["restart", "etcd", "--host", "cp3"])
        .ok();
    assert_ne!(etcd("cp3"), impaired);

    scene.await_status("cp3 is ready again", |status| {
        status.hosts.iter().all(|host| host.state == "ready")
    });
    scene.await_impaired("cp3", "network");
    let refusal = cluster
        .khactl("cp1", &["restart", "etcd"])
        .refused_with(codes::RESTART_UNSAFE);
    assert!(
        format!("{refusal:?}").contains("cp3, which is impaired"),
        "{refusal:?}"
    );
    assert_eq!(healthy(), before, "a healthy member was stopped");

    scene.heal();
    scene.await_recovered();
    cluster.khactl("cp1", &["restart", "etcd"]).ok();
    assert!(healthy().iter().zip(&before).all(|(now, then)| now != then));
    clients.assert("restarts beside an impaired host", MayFail::AT_FAILOVER);
    scene.finish();
}

#[test]
fn long_five_hosts_route_around_two_impaired_ones() {
    let scene = Scene::up("e2egrayfive", 5);
    scene.gather_roles("cp1");
    let clients = Availability::start(&scene.cluster);
    scene.impair(DELAY, "cp2");
    scene.await_impaired("cp2", "network");
    scene.impair(MTU, "cp1");
    for host in ["cp1", "cp2"] {
        scene.await_roles_leave(host);
        scene.await_impaired(host, "network");
    }
    clients.await_unimpeded();
    clients.assert("two impaired hosts", MayFail::AT_FAILOVER);
    scene.heal();
    scene.await_recovered();
    scene.finish();
}

#[test]
fn long_a_routed_vip_leaves_an_impaired_host() {
    let scene = Scene::form(Cluster::boot_routed("e2egrayroute", 3, Routing::default()));
    routes_around(&scene, MTU, "cp1", "network");
    routes_around(&scene, DELAY, "cp2", "network");
    scene.finish();
}

#[test]
fn long_the_vip_of_an_external_control_plane_leaves_an_impaired_host() {
    /// The API servers occupy 6443 on every address.
    const PORT: u16 = 8443;
    let cluster = Cluster::boot("e2egrayext", 3);
    let foreign = Foreign::start(&cluster);
    let spec = format!(
        "apiVersion: khactl.io/v1alpha1\n\
         kind: Cluster\n\
         metadata: {{name: external}}\n\
         spec:\n\
         \x20 vip: {{addresses: [{VIP}/24], track: [{}]}}\n\
         \x20 balancer: {{port: {PORT}, health: {{path: /healthz, caFile: {FOREIGN_CA}}}}}\n\
         \x20 controlPlane: {{mode: external}}\n",
        cluster.lab().client().address()
    );
    cluster.init_with("cp1", &spec).ok();
    foreign.client_kubeconfig(&cluster, PORT);
    let token = cluster.token("cp1", &["--uses", "2"]);
    cluster.join_at_once(&cluster.names()[1..], "cp1", &token);
    cluster.await_ready(3);
    let scene = Scene::of(cluster);
    scene.await_gateway();

    let clients = Availability::start(&scene.cluster);
    the_vip_leaves_a_host_without_its_gateway(&scene, &clients);
    clients.assert("a lost gateway", MayFail::AT_FAILOVER);
    scene.await_recovered();

    // Clients may suffer, because khactl does not move the leader of an external etcd.
    let holder = scene.cluster.holder();
    scene.impair(MTU, &holder);
    scene.await_impaired(&holder, "network");
    scene.await_vip_leaves(&holder);
    scene.heal();
    scene.await_recovered();
    scene.finish();
}

/// Impairs a host that has all roles, under the availability check, and waits for its recovery.
fn routes_around(scene: &Scene, fault: Fault, host: &str, cause: &str) {
    scene.gather_roles(host);
    let clients = Availability::start(&scene.cluster);
    scene.impair(fault, host);
    scene.await_impaired(host, cause);
    scene.await_roles_leave(host);
    clients.await_unimpeded();
    scene.await_leases_leave(host);
    clients.assert(&format!("{fault:?}"), MayFail::AT_FAILOVER);

    let (other, _) = scene.two_others(host);
    let roles = scene.roles(&other);
    scene.heal();
    scene.await_recovered();
    assert_eq!(scene.roles(&other), roles, "a role has moved back");
}
