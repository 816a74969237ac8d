//! etcd's members reconnect soon after a long partition.

use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_tests::{Cluster, LONG, Writer, until};

/// TCP retransmits after about 52 s and 105 s, so connections without a timeout would stall for another 45 s.
const PARTITION: Duration = Duration::from_mins(1);
const RESUME: Duration = Duration::from_secs(30);

#[test]
fn long_writes_resume_soon_after_a_long_partition_and_nothing_restarts() {
    let cluster = Cluster::up("e2epart", 3);
    let pids = || {
        let all = cluster
            .names()
            .into_iter()
            .map(|host| cluster.component_pids(&host));
        all.map(|pids| (pids["etcd"].clone(), pids["kube-apiserver"].clone()))
            .collect::<Vec<_>>()
    };
    let nft = |rules: &str| {
        for host in ["cp1", "cp2"] {
            cluster.run(host, "nft", &[rules]).ok();
        }
    };
    let before = pids();
    let writer = Writer::start(&cluster);
    writer.await_writes(20);

    cluster.step("a firewall blocks etcd's peer port");
    let blocked_us = now_us();
    nft(
        "add table inet cut; add chain inet cut input { type filter hook input priority 0; }; \
         add rule inet cut input tcp dport 2380 drop; add rule inet cut input tcp sport 2380 drop",
    );
    until("writes have failed for a minute", LONG, || {
        (writer.silence(blocked_us, now_us()) >= PARTITION).then_some(())
    });
    nft("delete table inet cut");
    let healed_us = now_us();
    writer.await_writes(1);
    let took = Duration::from_micros(now_us() - healed_us);
    cluster.step(&format!("writes resumed after {took:.1?}"));
    assert!(took <= RESUME, "writes resumed only after {took:?}");
    cluster.await_ready(3);
    assert_eq!(pids(), before, "etcd or an API server restarted");
}
