//! kubectl on the lab's client, through the VIP.

use khactl::failure::Failure;
use khactl_errors::{chain, codes};
use khactl_lab::Lab;

use crate::cluster::KUBECONFIG;
use crate::failed;

/// Runs kubectl once and returns its output.
pub(crate) fn kubectl(lab: &Lab, arguments: &[&str]) -> Result<String, Failure> {
    let context = format!("kubectl {}", arguments.join(" "));
    let answer = lab
        .client()
        .exec("kubectl")
        .map_err(failed(&context))?
        .env("KUBECONFIG", KUBECONFIG)
        .args(["--cache-dir", "/run/khactl/kube"])
        .args(arguments)
        .output()
        .map_err(|error| {
            Failure::new(
                codes::LAB_STEP_FAILED,
                &context,
                chain(&error),
                "rebuild the bundle",
            )
        })?;
    if !answer.status.success() {
        return Err(Failure::new(
            codes::LAB_STEP_FAILED,
            context,
            String::from_utf8_lossy(&answer.stderr).trim(),
            "khactl lab exec cp1 -- khactl status shows the cluster",
        ));
    }
    Ok(String::from_utf8_lossy(&answer.stdout)
        .trim_end()
        .to_owned())
}

/// Waits until all Pods of a Deployment or DaemonSet are available.
pub(crate) fn await_rollout(lab: &Lab, namespace: &str, object: &str) -> Result<(), Failure> {
    let target = ["--namespace", namespace, object, "--timeout=3m"];
    kubectl(lab, &[&["wait", "--for=create"], &target[..]].concat())?;
    kubectl(lab, &[&["rollout", "status"], &target[..]].concat()).map(drop)
}
