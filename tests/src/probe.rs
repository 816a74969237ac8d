//! A client that opens a fresh connection every 2 ms, sends a request on it and waits for the answer.
//!
//! The request must reach an API server, because a balancer accepts connections even without a backend. It is a TLS ClientHello, which
//! the balancer treats like any client's. It offers only TLS 1.0, so the API server answers at once with an alert: 500 complete
//! handshakes a second would disturb the measurement. Attempts do not wait for each other.
//!
//! The probe is a thread of this process in the client's network. It has real-time priority if available, because its own scheduling
//! delays would count as outages.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, anyhow};
use khactl_lab::LabHost;
use khactl_lab::measure::{Sample, SampleKind, now_us};
use khactl_sys::realtime::{Privilege, fifo_thread};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::network::HostNetwork;

/// The interval between attempts.
const EVERY: Duration = Duration::from_millis(2);

/// A throttled probe divides its rate by this. 500 connections a second cost half a core.
const THROTTLE_FACTOR: u32 = 20;

/// Longer than any answer on a switch; bounds how many tries are open at once.
const TIMEOUT: Duration = Duration::from_millis(300);

/// Above all normal threads, and below the real-time threads of the binaries under test.
const PRIORITY: i32 = 2;

/// The record and message headers, the version, the random bytes, no session, one cipher suite and no compression.
const REQUEST: &[u8] = b"\x16\x03\x01\x00\x2d\x01\x00\x00\x29\x03\x01khactl-probe-khactl-probe-khactl\x00\x00\x02\x00\x2f\x01\x00";
/// The start of an alert record.
const ANSWER: &[u8] = b"\x15\x03";

/// A running probe. Dropping it stops it.
#[derive(Debug)]
pub struct Probe {
    target: SocketAddr,
    samples: Arc<Mutex<Vec<Sample>>>,
    stopping: Arc<AtomicBool>,
    paused: Arc<AtomicBool>,
    throttled: Arc<AtomicBool>,
    thread: Option<JoinHandle<anyhow::Result<()>>>,
}

impl Probe {
    /// Starts probing `target` from inside a host.
    pub fn start(from: &LabHost, target: SocketAddr) -> anyhow::Result<Self> {
        let network = HostNetwork::of(from)?;
        let samples = Arc::new(Mutex::new(Vec::new()));
        let stopping = Arc::new(AtomicBool::new(false));
        let paused = Arc::new(AtomicBool::new(false));
        let throttled = Arc::new(AtomicBool::new(false));
        let (recorded, stop) = (samples.clone(), stopping.clone());
        let (pause, throttle) = (paused.clone(), throttled.clone());
        let thread = thread::Builder::new()
            .name("probe".to_owned())
            .spawn(move || {
                network.enter()?;
                if let Privilege::Refused(reason) = fifo_thread(PRIORITY) {
                    eprintln!("the probe of {target} may be late: {reason}");
                }
                tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()
                    .context("no runtime for the probe")?
                    .block_on(run(target, &recorded, &stop, (&pause, &throttle)));
                Ok(())
            })
            .context("no thread for the probe")?;
        Ok(Self {
            target,
            samples,
            stopping,
            paused,
            throttled,
            thread: Some(thread),
        })
    }

    pub fn target(&self) -> SocketAddr {
        self.target
    }

    /// Pauses or resumes the probe.
    pub fn set_paused(&self, pause: bool) {
        self.paused.store(pause, Ordering::Relaxed);
    }

    /// Lowers or restores the rate. While it is lowered, gaps are not measured to the millisecond.
    pub fn set_throttled(&self, throttle: bool) {
        self.throttled.store(throttle, Ordering::Relaxed);
    }

    /// The retained attempts, in order of completion.
    pub fn samples(&self) -> Vec<Sample> {
        lock(&self.samples).clone()
    }

    /// Discards the attempts that completed before this time, in microseconds since boot.
    pub fn forget_before(&self, us: u64) {
        lock(&self.samples).retain(|sample| sample.done_us() >= us);
    }

    /// How many tries have succeeded without a failure after them, of those that began at this moment or
    /// later.
    pub fn successes_in_a_row(&self, from_us: u64) -> usize {
        lock(&self.samples)
            .iter()
            .rev()
            .filter(|sample| sample.at_us >= from_us)
            .take_while(|sample| sample.ok)
            .count()
    }

    /// Fails if the probe's thread has exited.
    pub fn check(&mut self) -> anyhow::Result<()> {
        match self.thread.take_if(|thread| thread.is_finished()) {
            None => Ok(()),
            Some(ended) => match ended.join() {
                Ok(Ok(())) => Err(anyhow!("the probe of {} has ended", self.target)),
                Ok(Err(error)) => Err(error),
                Err(_already_printed) => Err(anyhow!("the probe of {} panicked", self.target)),
            },
        }
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread's error no longer matters.
            let _ = thread.join();
        }
    }
}

async fn run(
    target: SocketAddr,
    samples: &Mutex<Vec<Sample>>,
    stopping: &AtomicBool,
    (paused, throttled): (&AtomicBool, &AtomicBool),
) {
    let mut tick = tokio::time::interval(EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut tries = JoinSet::new();
    let mut ticks = 0_u32;
    while !stopping.load(Ordering::Relaxed) {
        tokio::select! {
            _ = tick.tick() => {
                ticks = ticks.wrapping_add(1);
                let throttle = throttled.load(Ordering::Relaxed) && !ticks.is_multiple_of(THROTTLE_FACTOR);
                if !throttle && !paused.load(Ordering::Relaxed) {
                    tries.spawn(try_once(target));
                }
            }
            // A try neither panics nor is it cancelled.
            Some(Ok(sample)) = tries.join_next() => lock(samples).push(sample),
        }
    }
}

async fn try_once(target: SocketAddr) -> Sample {
    let at_us = now_us();
    let error = match tokio::time::timeout(TIMEOUT, answered(target)).await {
        Ok(Ok(())) => String::new(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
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

async fn answered(target: SocketAddr) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(target).await?;
    // Closed by a reset: no port of the client stays in TIME_WAIT.
    stream.set_zero_linger()?;
    stream.write_all(REQUEST).await?;
    let mut answer = [0; ANSWER.len()];
    stream.read_exact(&mut answer).await?;
    if answer == ANSWER {
        Ok(())
    } else {
        Err(std::io::Error::other("the answer is not a TLS alert"))
    }
}

fn lock(samples: &Mutex<Vec<Sample>>) -> MutexGuard<'_, Vec<Sample>> {
    samples.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// One try at a server that gives this answer and closes.
    fn tried(answer: &'static [u8]) -> Sample {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
            .block_on(async {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let target = listener.local_addr().unwrap();
                let serve = async {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    let mut request = [0; REQUEST.len()];
                    stream.read_exact(&mut request).await.unwrap();
                    assert_eq!(request, REQUEST);
                    stream.write_all(answer).await.unwrap();
                };
                tokio::join!(try_once(target), serve).0
            })
    }

    #[test]
    fn only_a_try_that_was_answered_from_behind_the_address_succeeds() {
        assert!(tried(b"\x15\x03\x01\x00\x02\x02\x46").ok);
        let closed = tried(b"");
        assert!(!closed.ok && !closed.error.is_empty());
        assert!(!tried(b"HTTP/1.0 400 Bad Request\r\n\r\n").ok);
    }
}
