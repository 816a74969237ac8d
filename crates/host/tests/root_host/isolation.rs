//! Tests that components run with least privilege; needs root.

use std::fs;
use std::path::Path;
use std::time::Duration;

use khactl_host::process::{ProcessSpec, Processes};
use khactl_host::users;
use khactl_model::component::ComponentName;
use khactl_sys::pidfd::PidFd;

const ETCD: ComponentName = ComponentName::Etcd;
const APISERVER: ComponentName = ComponentName::KubeApiserver;
const KHAVIP: ComponentName = ComponentName::Khavip;
const TIMEOUT: Duration = Duration::from_mins(1);

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    status
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        .map_or("", str::trim)
}

/// The soft and the hard limit.
fn files_max(limits: &str) -> [u64; 2] {
    let line = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))
        .unwrap();
    let mut numbers = line
        .split_whitespace()
        .map_while(|number| number.parse().ok());
    [(); 2].map(|()| numbers.next().unwrap())
}

async fn processes_in(directory: &Path) -> Processes {
    let processes = Processes::open(&directory.join("state"), &directory.join("log"))
        .await
        .unwrap();
    processes.adopt_all("c").await.unwrap();
    processes
}

fn sleeping(name: ComponentName) -> ProcessSpec {
    ProcessSpec {
        name,
        program: "/bin/sleep".into(),
        digest: "a".to_owned(),
        args: vec!["600".to_owned()],
        env: Vec::new(),
        user: name.user().map(str::to_owned),
    }
}

#[tokio::test]
async fn component_yields_until_it_serves() {
    assert!(
        Path::new("/proc/self/autogroup").exists(),
        "this kernel has no autogroups: scripts/test skips this test here"
    );
    let directory = tempfile::tempdir().unwrap();
    let processes = processes_in(directory.path()).await;
    processes.ensure(sleeping(APISERVER)).await.unwrap();
    let pid = processes.facts()[&APISERVER].pid;
    let niceness = |pid: u32| {
        let session = fs::read_to_string(format!("/proc/{pid}/autogroup")).unwrap();
        let (_, niceness) = session.trim().rsplit_once(' ').unwrap();
        niceness.parse::<i32>().unwrap()
    };
    assert_eq!(niceness(pid), 3);
    // A different PID is ignored.
    processes.mark_serving(APISERVER, pid + 1).await;
    assert_eq!(niceness(pid), 3);
    processes.mark_serving(APISERVER, pid).await;
    assert_eq!(niceness(pid), -3);
    processes.stop(APISERVER, TIMEOUT).await.unwrap();
    processes.ensure(sleeping(APISERVER)).await.unwrap();
    let slow = &processes.facts()[&APISERVER];
    for (after_ms, expected) in [(19_999, 3), (20_000, -3)] {
        let now_ms = slow.started_at_ms + after_ms;
        processes.limit_yielding(APISERVER, slow, now_ms).await;
        assert_eq!(niceness(slow.pid), expected, "after {after_ms} ms");
    }
    processes.stop(APISERVER, TIMEOUT).await.unwrap();
}

/// Containers lack the cgroup v2 CPU controller, but current hosts rely on it.
#[tokio::test]
async fn component_has_a_share_of_the_processors_by_its_cgroup() {
    let root = Path::new("/sys/fs/cgroup");
    let given = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
    assert!(
        given
            .split_whitespace()
            .any(|controller| controller == "cpu"),
        "cgroup v2 has no cpu controller: scripts/test skips this test here"
    );
    // As systemd does once a unit asks for a share, which khad.service does.
    fs::write(root.join("cgroup.subtree_control"), "+cpu").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let processes = processes_in(directory.path()).await;
    processes.ensure(sleeping(APISERVER)).await.unwrap();
    let pid = processes.facts()[&APISERVER].pid;
    let group = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let group = root.join(group.trim().strip_prefix("0::/").unwrap());
    let weight = |group: &Path| fs::read_to_string(group.join("cpu.weight")).unwrap();
    assert_eq!(weight(group.parent().unwrap()), "1000\n", "{group:?}");
    assert_eq!(weight(&group), "50\n");
    processes.mark_serving(APISERVER, pid).await;
    assert_eq!(weight(&group), "200\n");
    processes.stop(APISERVER, TIMEOUT).await.unwrap();
    processes.remove_cgroups().await;
    assert!(!group.exists());
}

#[tokio::test]
async fn component_has_no_capability_left_and_gets_none_back() {
    let account = users::ensure(ETCD.user().unwrap()).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let processes = processes_in(directory.path()).await;
    processes.ensure(sleeping(ETCD)).await.unwrap();
    let pid = processes.facts()[&ETCD].pid;
    // The process is only reaped below, so its PID cannot be reused until then.
    let held = PidFd::open(pid).unwrap();
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let status = read("status");
    for set in ["CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"] {
        assert_eq!(field(&status, set), "0000000000000000", "{set}");
    }
    assert_eq!(field(&status, "NoNewPrivs"), "1");
    let own = account.uid.to_string();
    let ids: Vec<&str> = field(&status, "Uid").split_whitespace().collect();
    assert_eq!(ids, [own.as_str(); 4]);
    assert_eq!(field(&status, "Groups"), "");
    // A host may have set a lower limit, which cannot be raised again.
    let most = files_max(&fs::read_to_string("/proc/self/limits").unwrap())[1].min(524_288);
    assert_eq!(files_max(&read("limits")), [most, most]);
    processes.stop(ETCD, TIMEOUT).await.unwrap();
    assert!(held.has_exited().unwrap());
}

#[tokio::test]
async fn khavip_stays_root_and_keeps_no_capability_that_it_does_not_need() {
    /// Of capabilities(7): KILL, NET_BIND_SERVICE, NET_ADMIN, NET_RAW, IPC_LOCK, SYS_PTRACE, SYS_ADMIN, SYS_NICE,
    /// SYS_RESOURCE, BPF.
    const NEEDED: [u32; 10] = [5, 10, 12, 13, 14, 19, 21, 23, 24, 39];
    let directory = tempfile::tempdir().unwrap();
    let processes = processes_in(directory.path()).await;
    processes.ensure(sleeping(KHAVIP)).await.unwrap();
    let pid = processes.facts()[&KHAVIP].pid;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let own = fs::read_to_string("/proc/self/status").unwrap();
    let bits = |status: &str, set: &str| u64::from_str_radix(field(status, set), 16).unwrap();
    // The test process itself may lack some of them.
    let needed = NEEDED.iter().fold(0, |all, number| all | (1_u64 << number));
    for set in ["CapPrm", "CapEff", "CapBnd"] {
        assert_eq!(bits(&status, set), bits(&own, set) & needed, "{set}");
    }
    assert_eq!(bits(&status, "CapInh") & !needed, 0);
    assert_eq!(field(&status, "NoNewPrivs"), "1");
    let ids: Vec<&str> = field(&status, "Uid").split_whitespace().collect();
    assert_eq!(ids, ["0"; 4]);
    processes.stop(KHAVIP, TIMEOUT).await.unwrap();
}
