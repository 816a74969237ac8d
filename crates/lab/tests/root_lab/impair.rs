//! Each fault's effect on hosts without a cluster.

use std::time::Duration;

use khactl_lab::{Fault, Impairment, Lab, LabOptions, Routing};
use khactl_sys::clock;

const WRITE: &str = "dd if=/dev/zero of=/var/lib/khactl/file bs=4k count=5 oflag=dsync";

fn succeeds(lab: &Lab, host: &str, script: &str) -> bool {
    let output = lab
        .exec(host, "bash")
        .unwrap()
        .args(["-c", script])
        .output();
    output.unwrap().status.success()
}

#[track_caller]
fn duration(lab: &Lab, host: &str, script: &str) -> Duration {
    let began = clock::monotonic();
    assert!(succeeds(lab, host, script), "{script}");
    clock::monotonic().saturating_sub(began)
}

fn network_faults_affect_only_their_link(lab: &Lab) {
    let address = |host: &str| lab.host(host).unwrap().address();
    let ping = |to: &str, options: &str| {
        succeeds(
            lab,
            "cp1",
            &format!("ping -c 1 -W 0.3 {options} {}", address(to)),
        )
    };
    let impair = |fault: Fault| {
        lab.heal_all().unwrap();
        lab.impair(&fault.on("cp1").toward("cp2")).unwrap();
    };

    impair(Fault::Mtu(1450));
    // The headers of IP and ICMP take 28 bytes.
    assert!(ping("cp2", "-s 1422") && !ping("cp2", "-s 1423") && ping("client", "-s 1423"));

    impair(Fault::Loss(50));
    assert!(ping("cp2", "-c 100 -i 0.002") && ping("client", "-c 20 -i 0.002"));
    let lossless = format!(
        "ping -c 20 -i 0.002 -W 0.3 {} | grep ' 0% packet loss'",
        address("cp2")
    );
    assert!(!succeeds(lab, "cp1", &lossless));

    // Nothing listens, so a connection is refused at once unless its packets are dropped.
    impair(Fault::BlockedPort(2380));
    let times_out = |port: u16| {
        let connect = format!(
            "timeout 0.5 bash -c ': </dev/tcp/{}/{port}'; [ $? = 124 ]",
            address("cp1")
        );
        succeeds(lab, "cp2", &connect)
    };
    assert!(times_out(2380) && !times_out(2379));

    impair(Fault::Delay(400));
    lab.kill("cp2").unwrap();
    lab.start("cp2").unwrap();
    assert!(ping("cp2", "-W 5") && !ping("cp2", "") && ping("client", ""));
    lab.heal("cp2").unwrap();
    assert!(ping("cp2", ""));
    assert_eq!(lab.status().unwrap().impairments, []);
}

#[test]
fn faults_of_the_network_the_disk_and_the_cpu_last_until_they_are_healed() {
    let options = LabOptions {
        hosts: 2,
        disks: true,
        ..LabOptions::default()
    };
    let lab = Lab::up("timpair", options).unwrap();
    network_faults_affect_only_their_link(&lab);

    let one_way = Impairment {
        one_way: true,
        ..Fault::Loss(100).on("cp1")
    };
    for impairment in [one_way, Fault::LostGateway.on("cp1")] {
        lab.impair(&impairment).unwrap();
        assert!(!succeeds(&lab, "client", "ping -c 1 -W 0.3 10.77.0.11"));
        lab.heal("cp1").unwrap();
    }

    lab.impair(&Fault::SlowCpu.on("cp1")).unwrap();
    // `true` keeps the shell as its parent: nsenter would stop with its child, and not continue.
    let ticks = "ln -s $(command -v bash) /run/khactl/etcd; /run/khactl/etcd -c 'for _ in {1..30}; do sleep 0.02; done'; true";
    assert!(duration(&lab, "cp1", ticks) > Duration::from_millis(1200));

    lab.impair(&Fault::SlowDisk.on("cp1")).unwrap();
    assert!(
        duration(&lab, "cp1", &format!("{WRITE}; {WRITE}; {WRITE}")) > Duration::from_millis(150)
    );
    assert!(lab.impair(&Fault::SlowDisk.on("client")).is_err());

    let stays_stuck = format!("{WRITE} >/dev/null 2>&1 & sleep 1; kill -0 $!");
    lab.impair(&Fault::StuckDisk.on("cp1")).unwrap();
    assert!(succeeds(&lab, "cp1", &stays_stuck) && succeeds(&lab, "cp2", WRITE));
    lab.kill("cp1").unwrap();
    assert_eq!(lab.status().unwrap().impairments, []);
    lab.start("cp1").unwrap();
    assert!(succeeds(
        &lab,
        "cp1",
        &format!("test -e /var/lib/khactl/file && {WRITE}")
    ));

    lab.impair(&Fault::StuckDisk.on("cp1")).unwrap();
    assert!(succeeds(&lab, "cp1", &stays_stuck));
    lab.down().unwrap();
}

#[test]
fn faults_of_the_network_work_across_routers() {
    let options = LabOptions {
        hosts: 2,
        routing: Some(Routing::default()),
        ..LabOptions::default()
    };
    let lab = Lab::up("timpairr", options).unwrap();
    network_faults_affect_only_their_link(&lab);
    assert!(lab.impair(&Fault::LostGateway.on("cp1")).is_err());
}
