//! `khactl lab probe`: a fresh TCP connection every few milliseconds.
//!
//! Attempts run concurrently, so the end of an outage is detected immediately.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use khactl_errors::chain;
use khactl_lab::measure::{Sample, SampleKind, now_us};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::until_closed::until_closed;
use crate::cli::LabProbeArgs;
use crate::failure::Failure;
use crate::output::line;

/// Longer than any healthy connect on a switch. Also bounds the number of concurrent attempts.
const TIMEOUT: Duration = Duration::from_millis(300);
/// Allows for a balancer that has to try a second backend.
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(args: &LabProbeArgs) -> Result<(), Failure> {
    let mut tick = tokio::time::interval(Duration::from_millis(args.every_ms));
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut tries = JoinSet::new();
    let mut closed = std::pin::pin!(until_closed());
    loop {
        tokio::select! {
            _ = tick.tick() => {
                tries.spawn(try_once(args.target, args.http));
            }
            Some(sample) = tries.join_next() => show(sample)?,
            () = &mut closed => break,
        }
    }
    // Report the pending attempts too. Each finishes within the timeout.
    while let Some(sample) = tries.join_next().await {
        show(sample)?;
    }
    Ok(())
}

fn show(sample: Result<Sample, tokio::task::JoinError>) -> Result<(), Failure> {
    match sample {
        Ok(sample) => line(&json(&sample)),
        // An attempt never panics and is never cancelled.
        Err(_) => Ok(()),
    }
}

async fn connect(target: SocketAddr, http: bool) -> io::Result<()> {
    let mut stream = TcpStream::connect(target).await?;
    // Close with a reset, so that no client port stays in TIME_WAIT.
    let _ = stream.set_zero_linger();
    if !http {
        return Ok(());
    }
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    let mut status = [0; b"HTTP/1.1 200".len()];
    stream.read_exact(&mut status).await?;
    if status.ends_with(b" 200") {
        Ok(())
    } else {
        Err(io::Error::other("the status is not 200"))
    }
}

async fn try_once(target: SocketAddr, http: bool) -> Sample {
    let at_us = now_us();
    let timeout = if http { HTTP_TIMEOUT } else { TIMEOUT };
    let error = match tokio::time::timeout(timeout, connect(target, http)).await {
        Ok(Ok(())) => String::new(),
        Ok(Err(error)) => chain(&error),
        Err(_) => "no answer".into(),
    };
    Sample {
        kind: SampleKind::Connect,
        at_us,
        took_us: now_us().saturating_sub(at_us),
        ok: error.is_empty(),
        name: String::new(),
        error,
    }
}

/// A sample as the one line that readers of a measurement expect.
pub(super) fn json(sample: &Sample) -> String {
    // Numbers, flags and strings always have a JSON form.
    serde_json::to_string(sample).unwrap_or_default()
}
