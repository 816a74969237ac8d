//! A lab node without a cluster: a standalone kubelet runs a static Pod, and the machine is unchanged afterwards.
//! scripts/machine/kernel-tests runs this test on cgroup v2.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use khactl_lab::{BUSYBOX_IMAGE, Lab, LabHost, LabOptions, NodeBinaries};
use khactl_sys::clock;

const KUBERNETES: &str = "v1.34.3";

/// Long enough for an emulated processor.
const POD_START: Duration = Duration::from_mins(5);

/// What a kubelet, a runtime or kube-proxy changes on an ordinary node.
const MACHINE_STATE: &str = "
cd /proc/sys
grep -s . vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_max* net/ipv4/ip_forward
grep -s . /sys/fs/cgroup/cgroup.subtree_control
find /sys/fs/cgroup -type d '(' -name 'kubepods*' -o -name k8s.io -o -name 'kh-node-*' ')' -prune
ls -d /lib/modules /run/xtables.lock /run/containerd /etc/kubernetes /etc/cni /opt/cni /opt/containerd /usr/libexec/kubernetes \
  /var/lib/kubelet /var/lib/containerd /var/lib/cni /var/log/pods /var/log/containers
";

const KUBELET_CONFIG: &str = "
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: /etc/kubernetes/manifests
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
enableServer: false
";

/// Serves its own memory limit, and mounts the host paths that kube-proxy mounts.
fn pod() -> String {
    format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: web}}
spec:
  volumes:
  - {{name: modules, hostPath: {{path: /lib/modules}}}}
  - {{name: lock, hostPath: {{path: /run/xtables.lock, type: FileOrCreate}}}}
  containers:
  - name: web
    image: {BUSYBOX_IMAGE}
    args: [-c, 'cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes >/tmp/index.html; exec httpd -f -h /tmp']
    resources: {{limits: {{memory: 64Mi}}}}
    volumeMounts: [{{name: modules, mountPath: /lib/modules}}, {{name: lock, mountPath: /run/xtables.lock}}]
"
    )
}

fn cache() -> PathBuf {
    let home = || Path::new(&std::env::var_os("HOME").unwrap()).join(".cache/khactl");
    std::env::var_os("KHACTL_CACHE").map_or_else(home, PathBuf::from)
}

fn stdout(mut bash: Command, script: &str) -> String {
    String::from_utf8(bash.args(["-c", script]).output().unwrap().stdout).unwrap()
}

/// Waits until the first Pod of w1 answers another host with its memory limit.
fn await_pod(lab: &Lab, worker: &LabHost) {
    let get = r#"timeout 5 bash -c 'exec 3<>/dev/tcp/10.244.151.2/80; printf "GET / HTTP/1.0\r\n\r\n" >&3; cat <&3'"#;
    let deadline = clock::monotonic() + POD_START;
    while !stdout(lab.exec("cp1", "bash").unwrap(), get).contains("67108864") {
        let logs = ["node", "containerd", "kubelet"].map(|log| worker.log_end(log));
        assert!(
            clock::monotonic() < deadline,
            "the Pod does not answer:\n{}",
            logs.join("\n\n")
        );
        thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_node_runs_a_pod_through_a_power_cut_and_leaves_the_machine_unchanged() {
    let binaries = NodeBinaries::new(&cache(), KUBERNETES).unwrap();
    let options = LabOptions {
        hosts: 1,
        workers: 1,
        node_binaries: Some(binaries.fetch().unwrap()),
        ..LabOptions::default()
    };
    let machine = || stdout(Command::new("bash"), MACHINE_STATE);
    Lab::sweep().unwrap();
    let before = machine();
    let lab = Lab::up("node", options).unwrap();
    let worker = &lab.workers()[0];
    let run = |script: &str| {
        let status = worker.exec("bash").unwrap().args(["-ec", script]).status();
        assert!(status.unwrap().success(), "{script}");
    };

    run(&format!(
        "mkdir -p /var/lib/kubelet
cat >/var/lib/kubelet/config.yaml <<'END'{KUBELET_CONFIG}END
cat >/etc/kubernetes/manifests/web.yaml <<'END'{}END
systemctl start kubelet",
        pod()
    ));
    await_pod(&lab, worker);

    worker.kill().unwrap();
    assert!(!machine().contains("kh-node-w1"), "{}", machine());
    worker.start().unwrap();
    run("systemctl start kubelet");
    await_pod(&lab, worker);

    lab.down().unwrap();
    assert_eq!(machine(), before);
}
