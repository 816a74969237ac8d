//! Runs commands in a Pod, through an API server and a kubelet.

use std::io;
use std::time::Duration;

use khactl_errors::{chain, codes};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::pods::APP;
use super::{Fault, Pod, Session};
use crate::{ApiError, check};

/// Longer than the timeouts within any script.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(35);
const STREAM_BYTES_MAX: u64 = 1 << 20;
/// The first byte of a message is its channel.
const STDOUT: u8 = 1;
const EXIT_STATUS: u8 = 3;
/// The opcode of a WebSocket frame with a message.
const BINARY: u8 = 2;

/// Runs a script in a Pod, and returns its stdout and stderr, whatever its exit status.
pub async fn shell(session: &Session, pod: &Pod, script: &str) -> Result<String, Fault> {
    let path = session.path(&format!("pods/{}", pod.name));
    let script = format!("exec 2>&1; {script}");
    let stream = Box::pin(check::exec(&session.api, &path, APP, &script)).await;
    let stream = stream.map_err(|error| refused(pod, error))?;
    tokio::time::timeout(SCRIPT_TIMEOUT, read_output(stream))
        .await
        .map_err(|_| fault(pod, "the command did not end"))?
        .map_err(|error| fault(pod, &chain(&error)))
}

/// Reads WebSocket frames up to the exit status. Kubernetes neither masks nor fragments them.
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

/// The fault for a failed request to the kubelet of a Pod.
pub fn refused(pod: &Pod, error: ApiError) -> Fault {
    match error {
        // The API server is silent because it waits for the kubelet.
        ApiError::Unreachable(cause) => fault(pod, &cause),
        other => fault(pod, &other.to_string()),
    }
}

pub fn fault(pod: &Pod, cause: &str) -> Fault {
    let advice = if cause.contains("x509") || cause.contains("tls:") {
        "the kubelet lacks a valid serving certificate; `khactl status` shows why, and \
         `kubectl get csr` a pending request"
    } else if cause.contains("forbidden") || cause.contains("denied") {
        "allow this user pods/log and pods/exec, in RBAC and in admission policies"
    } else {
        "allow 10250/tcp from the control-plane hosts to every node, and check that the kubelet \
         runs"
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
