//! Joins a lab's hosts as Kubernetes nodes, with the commands that khactl prints for users.

use std::process::Stdio;
use std::thread;

use khactl::failure::Failure;
use khactl::output::line;
use khactl_errors::{chain, codes};
use khactl_lab::{CONTROL_PLANE_ROLE, Lab, LabHost, Role};
use serde::Deserialize;

use crate::cluster::ask;
use crate::kubectl::{await_rollout, kubectl};
use crate::{failed, log};

/// The output of `khactl token create --role worker -o json`.
#[derive(Deserialize)]
struct WorkerToken {
    join_command: String,
}

/// Returns when every node is Ready and kube-proxy and CoreDNS are available.
pub(crate) fn join_all(lab: &Lab) -> Result<(), Failure> {
    let kubeadm = lab
        .nodes()
        .is_empty()
        .then(|| kubeadm_command(lab))
        .transpose()?;
    line(if kubeadm.is_some() {
        "joining the nodes with kubeadm"
    } else {
        "joining the nodes"
    })?;
    // With `spec.nodes`, khad makes its own host a node.
    let add = |host: &LabHost| {
        if let Some(command) = &kubeadm {
            join(host, command)?;
        } else if host.layout().role == Role::Node {
            let create = ["token", "create", "--role=node", "--print-join-command"];
            join(host, &ask(lab, lab.hosts()[0].name(), &create)?)?;
        }
        await_ready(lab, host, kubeadm.is_some())
    };
    thread::scope(|scope| {
        let nodes = lab.cluster_hosts().iter();
        let joins: Vec<_> = nodes.map(|host| scope.spawn(|| add(host))).collect();
        joins.into_iter().try_for_each(|join| {
            join.join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })?;
    await_rollout(lab, "kube-system", "daemonset/kube-proxy")?;
    await_rollout(lab, "kube-system", "deployment/coredns")?;
    line("every node is Ready, and kube-proxy and CoreDNS are running")
}

fn kubeadm_command(lab: &Lab) -> Result<String, Failure> {
    let create = ["token", "create", "--role", "worker", "-o", "json"];
    let created = ask(lab, lab.hosts()[0].name(), &create)?;
    let token: WorkerToken = serde_json::from_str(&created).map_err(|error| {
        Failure::new(
            codes::LAB_STEP_FAILED,
            "read the worker token",
            chain(&error),
            "use khactl and khad of the same version",
        )
    })?;
    Ok(token.join_command)
}

fn join(host: &LabHost, command: &str) -> Result<(), Failure> {
    let name = host.name();
    let context = format!("join {name} as a node");
    let advice = format!("khactl lab exec {name} -- tail /var/log/khactl/kubelet.log");
    let unjoined = |cause: &str| Failure::new(codes::LAB_STEP_FAILED, &context, cause, &advice);
    let joined = host
        .exec("sh")
        .map_err(failed(&context))?
        .args(["-c", command])
        .stdin(Stdio::null())
        .output()
        .map_err(|error| unjoined(&chain(&error)))?;
    if !joined.status.success() {
        return Err(unjoined(String::from_utf8_lossy(&joined.stderr).trim()));
    }
    Ok(())
}

fn await_ready(lab: &Lab, host: &LabHost, with_kubeadm: bool) -> Result<(), Failure> {
    let name = host.name();
    let node = format!("node/{name}");
    // A join may return before the kubelet has registered.
    kubectl(lab, &["wait", &node, "--for=create", "--timeout=3m"])?;
    if with_kubeadm && host.layout().role == Role::ControlPlane {
        // A kubelet may not give itself this label.
        kubectl(lab, &["label", &node, &format!("{CONTROL_PLANE_ROLE}=")])?;
    }
    kubectl(
        lab,
        &["wait", &node, "--for=condition=Ready", "--timeout=3m"],
    )?;
    log::record(lab, &format!("{name}: the node is Ready"));
    Ok(())
}
