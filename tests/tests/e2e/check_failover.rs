//! `khactl check --failover` and `--watch`, run on the lab's client as on an operator's workstation.

use std::fs;

use khactl_lab::{CLIENT, Signal, VIP};
use khactl_tests::{Cluster, LONG, Outcome, SOON, until};
use serde_json::Value;

const HOSTS: usize = 3;
const IDENTITY: &str = "/etc/khactl/alice.pem";
const UNHEALTHY: &str = "KHA4830";
/// The limits allow for three control planes on two cores.
const LIMITS: &str = "--max-outage 20s --request-timeout 2s";

#[test]
fn long_a_workstation_measures_failovers_and_finds_a_static_arp_entry() {
    let cluster = Cluster::up("e2echeckvip", HOSTS);
    cluster.client_kubeconfig("cp1");
    let add = ["user", "add", "alice", "--role", "admin"];
    cluster.write(CLIENT, IDENTITY, &cluster.run("cp1", "khactl", &add).ok());

    the_vip_visits_every_member(&cluster);
    a_static_arp_entry_is_found(&cluster);
    let lost = a_power_loss_is_measured(&cluster);

    cluster.step("the check is refused while a member is off");
    cluster.await_silent(&lost);
    let holder = cluster.holder();
    let refused = check(&cluster, &holder, "--yes");
    refused.refused_with(UNHEALTHY);
    assert!(!refused.stderr.contains("moving the VIP"), "{refused}");
    assert_eq!(cluster.holders(), [holder]);

    let left = cluster.kubectl_until(&["get", "configmaps", "-o", "name"], SOON);
    assert!(!left.contains("khactl-failover"), "{left}");
}

fn check(cluster: &Cluster, member: &str, more: &str) -> Outcome {
    let endpoint = cluster.endpoint(member);
    let line =
        format!("--endpoint {endpoint} --identity {IDENTITY} check --failover {LIMITS} {more}");
    let outcome = cluster.khactl(CLIENT, &line.split_whitespace().collect::<Vec<_>>());
    cluster.step(&outcome.to_string());
    outcome
}

/// Runs the check once the cluster has no problem. `prepare` gets the VIP's holder, which is returned too.
fn check_when_healthy(cluster: &Cluster, more: &str, prepare: impl Fn(&str)) -> (String, Outcome) {
    until("the check finds the cluster healthy", LONG, || {
        cluster.await_whole_lease(HOSTS);
        let home = cluster.holder();
        if cluster.leaders_status()?.vip.holder? != home {
            return None;
        }
        prepare(&home);
        let outcome = check(cluster, "cp1", more);
        (!outcome.stderr.contains(UNHEALTHY)).then_some((home, outcome))
    })
}

#[track_caller]
fn events(printed: &str, passed: bool) -> Vec<Value> {
    let report: Value = serde_json::from_str(printed).expect("a report");
    assert_eq!(report["passed"], passed, "{report}");
    report["events"].as_array().expect("events").clone()
}

fn the_vip_visits_every_member(cluster: &Cluster) {
    cluster.step("the check needs a confirmation, and then passes");
    let (_, unconfirmed) = check_when_healthy(cluster, "", |_| {});
    assert!(
        unconfirmed.refusal().advice.contains("--yes"),
        "{unconfirmed}"
    );

    let (home, outcome) = check_when_healthy(cluster, "--yes", |_| {});
    let moves = events(&outcome.ok(), true);
    assert_eq!(moves.len(), HOSTS);
    for host in cluster.names() {
        let name = format!("move to {host}");
        let event = moves
            .iter()
            .find(|event| event["name"] == name)
            .expect(&name);
        for client in ["connects", "writes", "waiting_writes", "watch"] {
            assert!(event[client]["ok"].as_u64() >= Some(10), "{event}");
        }
    }
    assert_eq!(cluster.holders(), [home]);
}

fn a_static_arp_entry_is_found(cluster: &Cluster) {
    cluster.step("the client has a static ARP entry for the VIP");
    let ip = |line: &str| {
        cluster
            .run(CLIENT, "ip", &line.split(' ').collect::<Vec<_>>())
            .ok();
    };
    let (home, outcome) = check_when_healthy(cluster, "--yes", |holder| {
        let mac = &cluster.host(holder).layout().mac;
        ip(&format!(
            "neigh replace {VIP} lladdr {mac} nud permanent dev eth0"
        ));
    });
    let refusal = outcome.refused_with("KHA4834");
    assert!(refusal.advice.contains("static ARP entry"), "{outcome}");
    assert!(
        refusal.wrong.contains(&format!("back on {home}")),
        "{outcome}"
    );
    assert_eq!(events(&outcome.stdout, false).len(), 1, "{outcome}");
    assert_eq!(cluster.holders(), [home]);
    // The client is served again while it still has the entry.
    cluster.kubectl_until(&["get", "--raw", "/readyz"], SOON);
    ip(&format!("neigh del {VIP} dev eth0"));
}

/// Returns the host that is now off.
fn a_power_loss_is_measured(cluster: &Cluster) -> String {
    cluster.await_whole_lease(HOSTS);
    let script = format!(
        "exec khactl -o json check --watch --kubeconfig /etc/khactl/kubeconfig {LIMITS} 2>/etc/khactl/progress"
    );
    let mut watch = cluster.start(CLIENT, "sh", &["-c", &script]);
    let file = cluster.host(CLIENT).etc_dir().join("progress");
    let progress = || fs::read_to_string(&file).unwrap_or_default();
    let mut await_text = |from: usize, text: &str| {
        until(&format!("the check prints `{text}`"), SOON, || {
            assert!(!watch.has_exited(), "{}", progress());
            let printed = progress();
            printed[from..].contains(text).then_some(printed.len())
        })
    };
    let before = await_text(0, "the API responds at");
    let lost = cluster.holder();
    cluster.step(&format!("{lost}, which holds the VIP, loses its power"));
    cluster.lab().kill(&lost).expect("a power cut");
    await_text(before, "the VIP was unreachable for");

    assert_eq!(cluster.host(CLIENT).signal("khactl", Signal::INT), 1);
    let outcome = watch.wait(SOON);
    cluster.step(&format!("{}{outcome}", progress()));
    let outages = events(&outcome.ok(), true);
    let saw_loss = |event: &Value| {
        event["connects"]["failed"].as_u64() > Some(0)
            && event["watch"]["failed"].as_u64() > Some(0)
    };
    assert!(outages.iter().any(saw_loss), "{outages:?}");
    lost
}
