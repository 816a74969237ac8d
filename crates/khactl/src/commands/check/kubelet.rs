//! Logs and exec, which go from an API server to a kubelet.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use hyper_util::rt::TokioIo;
use khactl_errors::{chain, codes};
use khactl_kube::{ApiError, check};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::pods::{APP, Pod, nodes_of};
use super::report::{Fault, Outcome};
use super::session::{Session, retry};

/// Longer than the timeouts within any script.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(35);
const STREAM_BYTES_MAX: u64 = 1 << 20;
/// The first byte of a message is its channel.
const STDOUT: u8 = 1;
const EXIT_STATUS: u8 = 3;
/// The opcode of a WebSocket frame with a message.
const BINARY: u8 = 2;

pub(super) async fn logs(session: &Session, pods: &[Pod]) -> Outcome {
    let trials = pods
        .iter()
        .map(|pod| retry(session.timeout, move || read_log(session, pod)));
    let detail = format!("logs can be read on {}", nodes_of(pods));
    Outcome::of(join_all(trials).await, detail)
}

async fn read_log(session: &Session, pod: &Pod) -> Result<(), Fault> {
    let path = session.path(&format!("pods/{}/log?container={APP}", pod.name));
    let log = check::log(&session.api, &path).await;
    expect_name(pod, &log.map_err(|error| refused(pod, error))?)
}

/// Also returns the Pods in which exec works.
pub(super) async fn exec(session: &Session, pods: &[Pod]) -> (Vec<Pod>, Outcome) {
    let trials = pods.iter().map(|pod| {
        retry(session.timeout, move || async move {
            expect_name(pod, &shell(session, pod, "cat /tmp/name").await?)
        })
    });
    let trials = join_all(trials).await;
    let working = pods.iter().zip(&trials).filter(|(_, trial)| trial.is_ok());
    let working = working.map(|(pod, _)| pod.clone()).collect();
    let detail = format!("commands run on {}", nodes_of(pods));
    (working, Outcome::of(trials, detail))
}

/// Runs a script in a Pod, and returns its stdout and stderr, whatever its exit status.
pub(super) async fn shell(session: &Session, pod: &Pod, script: &str) -> Result<String, Fault> {
    let path = session.path(&format!("pods/{}", pod.name));
    let script = format!("exec 2>&1; {script}");
    let response = Box::pin(check::exec(&session.api, &path, APP, &script)).await;
    let response = response.map_err(|error| refused(pod, error))?;
    let output = async {
        let stream = hyper::upgrade::on(response).await;
        read_output(TokioIo::new(stream.map_err(io::Error::other)?)).await
    };
    tokio::time::timeout(SCRIPT_TIMEOUT, output)
        .await
        .map_err(|_| fault(pod, "the command did not end"))?
        .map_err(|error| fault(pod, &chain(&error)))
}

/// Reads WebSocket frames up to the exit status. Kubernetes neither masks nor fragments its messages.
async fn read_output(stream: impl AsyncRead + Unpin) -> io::Result<String> {
    let mut stream = stream.take(STREAM_BYTES_MAX);
    let mut output = Vec::new();
    loop {
        let opcode = stream.read_u8().await? & 0x0f;
        let length = match stream.read_u8().await? {
            126 => u64::from(stream.read_u16().await?),
            127 => stream.read_u64().await?,
            short => u64::from(short),
        };
        let mut message = Vec::new();
        (&mut stream).take(length).read_to_end(&mut message).await?;
        match (opcode, message.as_slice()) {
            (BINARY, [STDOUT, data @ ..]) => output.extend_from_slice(data),
            (BINARY, [EXIT_STATUS, _, ..]) => {
                return Ok(String::from_utf8_lossy(&output).into_owned());
            }
            _ => {}
        }
    }
}

fn expect_name(pod: &Pod, output: &str) -> Result<(), Fault> {
    if output.contains(&pod.name) {
        return Ok(());
    }
    Err(fault(pod, "the container's output is missing"))
}

fn refused(pod: &Pod, error: ApiError) -> Fault {
    match error {
        // The API server is silent because it waits for the kubelet.
        ApiError::Unreachable(cause) => fault(pod, &cause),
        other => fault(pod, &other.to_string()),
    }
}

fn fault(pod: &Pod, cause: &str) -> Fault {
    let advice = if cause.contains("x509") || cause.contains("tls:") {
        "the kubelet lacks a valid serving certificate; `khactl status` shows why, and \
         `kubectl get csr` a pending request"
    } else if cause.contains("forbidden") || cause.contains("denied") {
        "allow this user pods/log and pods/exec, in RBAC and in admission policies"
    } else {
        "allow 10250/tcp from the control-plane hosts to every node, and check that the kubelet runs"
    };
    let cause = format!("a request to the kubelet of {} failed: {cause}", pod.node);
    Fault::new(codes::CHECK_KUBELET_FAILED, cause, advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_counts_only_with_an_exit_status() {
        let frames: &[u8] =
            b"\x82\x01\x01\x82\x02\x01o\x89\x02\x01x\x82\x7e\x00\x02\x01k\x82\x03\x03{}";
        assert_eq!(read_output(frames).await.unwrap(), "ok");
        assert!(read_output(&frames[..17]).await.is_err());
    }
}
