//! The certificate's names, the VIP and the hosts' own addresses.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use khactl_lab::Signal;
use khactl_lab::oracle::Oracle;
use khactl_tests::{Cluster, LONG, SOON, until};

use super::{Spec, VIP, await_answer};

const NEW_VIP: &str = "10.77.0.101";

pub(crate) fn the_vip_and_the_names_change_without_a_restart(cluster: &Cluster, spec: &mut Spec) {
    cluster.step("the VIP and a name change");
    let vips = [VIP, NEW_VIP].map(|vip| vip.parse::<IpAddr>().expect("an address"));
    let oracle = Oracle::start(cluster.lab(), &vips).expect("the oracle");
    let saw = |vip| {
        let answers = oracle.answers().expect("the oracle's answers");
        answers
            .spans()
            .iter()
            .any(|span| span.vip == vip)
            .then_some(())
    };
    until("the oracle sees the VIP", SOON, || saw(vips[0]));
    let pids = || {
        cluster
            .names()
            .iter()
            .map(|host| cluster.component_pids(host).remove("kube-apiserver"))
            .collect::<Vec<_>>()
    };
    let before = pids();

    (spec.vip, spec.sans) = (NEW_VIP, "new.example.org");
    for command in [&["diff"][..], &["apply", "--dry-run"], &["apply", "--yes"]] {
        let output = spec.config(cluster, command).ok();
        let parts = [
            "kubelet.conf",
            "https://10.77.0.101:6443",
            "as old.example.org",
        ];
        assert!(parts.iter().all(|part| output.contains(part)), "{output}");
    }
    await_answer(cluster, NEW_VIP, &[]);
    for host in cluster.lab().hosts() {
        let address = host.address().to_string();
        await_answer(cluster, &address, &["--tls-server-name", "new.example.org"]);
        let server = format!("https://{address}:6443");
        let old = cluster.kubectl(&[
            "--server",
            &server,
            "--tls-server-name",
            "old.example.org",
            "get",
            "--raw",
            "/readyz",
        ]);
        assert!(old.to_string().contains("not old.example.org"), "{old}");
        assert!(!host.addresses().expect("its addresses").contains(&vips[0]));
    }
    assert_eq!(pids(), before);

    cluster.step("the VIP changes back");
    until("the oracle sees the new VIP", SOON, || saw(vips[1]));
    spec.vip = VIP;
    spec.config(cluster, &["apply", "--yes"]).ok();
    await_answer(cluster, VIP, &[]);
    cluster.await_ready(3);
    let answers = oracle.answers().expect("the oracle's answers");
    let overlaps = answers.overlaps(Duration::ZERO, Duration::MAX);
    assert!(overlaps.is_empty(), "{overlaps:?}");
}

pub(crate) fn the_leader_moves(cluster: &Cluster) {
    cluster.step("the leader gets another address while its components run");
    cluster.khactl("cp1", &["leader", "transfer", "cp3"]).ok();
    // The host announces its new address only when these have stopped, which now takes four seconds.
    for component in ["etcd", "kube-apiserver"] {
        assert_eq!(cluster.host("cp3").signal(component, Signal::STOP), 1);
    }
    renumber(cluster, "cp3", "10.77.0.13", "10.77.0.23");
    // An automatic handover can do the same. It gets no answer, because the successor cannot reach this host.
    let _handover = cluster.start("cp3", "khactl", &["leader", "transfer", "cp1"]);
    await_moved(cluster, "cp3", "10.77.0.23");
    cluster.await_ready(3);

    cluster.step("Raft, etcd and the lease have a quorum that needs the moved host");
    cluster.lab().kill("cp1").expect("a power cut");
    cluster.put("after");
    until("the agents take a change", SOON, || {
        cluster
            .khactl("cp3", &["token", "create"])
            .is_ok()
            .then_some(())
    });
}

pub(crate) fn the_last_host_moves(cluster: &Cluster) {
    cluster.step("cp2 inherits the address of the lost cp1, and cp3 that of cp2");
    renumber(cluster, "cp2", "10.77.0.12", "10.77.0.11");
    renumber(cluster, "cp3", "10.77.0.23", "10.77.0.12");
    for host in ["cp2", "cp3", "client"] {
        cluster.sh(host, "ip neighbour flush dev eth0");
    }
    until("the first advice is the previous addresses", SOON, || {
        let first = cluster.status("cp2")?.problems.into_iter().next()?;
        let lossless = first
            .advice
            .starts_with("give the hosts their previous addresses");
        (first.code == "KHA3270" && lossless).then_some(())
    });
    let recover = || cluster.khactl("cp2", &["recover", "--yes"]);
    let wrong = recover().refused_with("KHA2095").wrong;
    assert!(
        wrong.starts_with("cp3's agent answers at 10.77.0.12, the recorded address of cp2:"),
        "{wrong}"
    );

    cluster.step("the last host is recovered at the address of another");
    cluster.lab().kill("cp3").expect("a power cut");
    recover().ok();
    await_moved(cluster, "cp2", "10.77.0.11");
    cluster.assert_there(&["kept", "after"]);
}

/// Replaces a host's address, and restarts its agent with the new one.
pub(crate) fn renumber(cluster: &Cluster, host: &str, old: &str, new: &str) {
    let script = format!("ip address del {old}/24 dev eth0; ip address add {new}/24 dev eth0");
    cluster.run(host, "sh", &["-ec", &script]).ok();
    cluster.restart_agent_as(host, host, new, &[]);
}

/// Waits until the host serves at that address, and etcd lists it there.
#[track_caller]
pub(crate) fn await_moved(cluster: &Cluster, host: &str, address: &str) {
    let member = cluster.host(host).data_dir().join("state/member.json");
    until("the move is complete", LONG, || {
        fs::read_to_string(&member).ok()?.find(address)
    });
    await_answer(cluster, address, &[]);
    let list = format!(
        "cd /var/lib/khactl/pki/khad; etcdctl --endpoints https://{address}:2379 --cacert etcd-ca.crt --cert etcd-client.crt \
         --key etcd-client.key member list"
    );
    let members = cluster.run(host, "sh", &["-ec", &list]).ok();
    assert!(
        members.contains(&format!("{host}, https://{address}:2380")),
        "{members}"
    );
}
