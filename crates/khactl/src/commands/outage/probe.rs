//! Opens a fresh TCP connection every few milliseconds.
//!
//! Attempts run concurrently, so the end of an outage is detected immediately.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use khactl_errors::chain;
use khactl_measure::{Sample, SampleKind, now_us};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::failure::Failure;

#[derive(Clone, Copy)]
pub struct Probe {
    pub target: SocketAddr,
    pub every: Duration,
    /// For one attempt. It also bounds the number of concurrent attempts.
    pub timeout: Duration,
    /// Whether each connection requests a web page.
    pub http: bool,
}

impl Probe {
    /// Passes on every attempt that starts before `until` completes.
    pub async fn run(
        self,
        until: impl Future<Output = ()>,
        mut record: impl FnMut(Sample) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut tick = tokio::time::interval(self.every);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        // An attempt never panics and is never cancelled.
        let mut tries = JoinSet::<Sample>::new();
        let mut until = std::pin::pin!(until);
        loop {
            tokio::select! {
                _ = tick.tick() => {
                    tries.spawn(self.try_once());
                }
                Some(Ok(sample)) = tries.join_next() => record(sample)?,
                () = &mut until => break,
            }
        }
        while let Some(Ok(sample)) = tries.join_next().await {
            record(sample)?;
        }
        Ok(())
    }

    async fn try_once(self) -> Sample {
        let at_us = now_us();
        let outcome =
            match tokio::time::timeout(self.timeout, connect(self.target, self.http)).await {
                Ok(connected) => connected.map_err(|error| chain(&error)),
                Err(_) => Err("no answer".into()),
            };
        super::sample(SampleKind::Connect, at_us, outcome)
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
