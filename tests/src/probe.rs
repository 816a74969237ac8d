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

/// A probe that backs off is throttled while it has had no answer for this long. No move of the VIP on a LAN takes as long.
const BACK_OFF_AFTER: Duration = Duration::from_secs(1);

/// Longer than any answer on a switch; bounds how many tries are open at once.
const TIMEOUT: Duration = Duration::from_millis(300);

/// Above all normal threads, and below the real-time threads of the binaries under test.
const PRIORITY: i32 = 2;

/// The record and message headers, the version, the random bytes, no session, one cipher suite and no compression.
const REQUEST: &[u8] = b"\x16\x03\x01\x00\x2d\x01\x00\x00\x29\x03\x01khactl-probe-khactl-probe-khactl\x00\x00\x02\x00\x2f\x01\x00";
/// The start of an alert record.
const ANSWER: &[u8] = b"\x15\x03";

/// The settings that a running probe reads before each attempt.
#[derive(Debug, Default)]
struct Controls {
    stopping: AtomicBool,
    paused: AtomicBool,
    throttled: AtomicBool,
    backs_off: AtomicBool,
}

impl Controls {
    /// Whether an attempt starts at this tick, given the time since the last answer.
    fn allows(&self, tick: u32, unanswered: Duration) -> bool {
        let is_throttled = self.throttled.load(Ordering::Relaxed)
            || (self.backs_off.load(Ordering::Relaxed) && unanswered >= BACK_OFF_AFTER);
        !self.paused.load(Ordering::Relaxed)
            && (!is_throttled || tick.is_multiple_of(THROTTLE_FACTOR))
    }
}

/// A running probe. Dropping it stops it.
#[derive(Debug)]
pub struct Probe {
    target: SocketAddr,
    samples: Arc<Mutex<Vec<Sample>>>,
    controls: Arc<Controls>,
    thread: Option<JoinHandle<anyhow::Result<()>>>,
}

impl Probe {
    /// Starts probing `target` from inside a host.
    pub fn start(from: &LabHost, target: SocketAddr) -> anyhow::Result<Self> {
        let network = HostNetwork::of(from)?;
        let samples = Arc::new(Mutex::new(Vec::new()));
        let controls = Arc::new(Controls::default());
        let (recorded, settings) = (samples.clone(), controls.clone());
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
                    .block_on(run(target, &recorded, &settings));
                Ok(())
            })
            .context("no thread for the probe")?;
        Ok(Self {
            target,
            samples,
            controls,
            thread: Some(thread),
        })
    }

    pub fn target(&self) -> SocketAddr {
        self.target
    }

    /// Pauses or resumes the probe.
    pub fn set_paused(&self, pause: bool) {
        self.controls.paused.store(pause, Ordering::Relaxed);
    }

    /// Lowers or restores the rate. While it is lowered, gaps are not measured to the millisecond.
    pub fn set_throttled(&self, throttle: bool) {
        self.controls.throttled.store(throttle, Ordering::Relaxed);
    }

    /// Lowers the rate whenever there has been no answer for a second. On slow cores, the probe otherwise takes the CPU time that the
    /// API servers need to answer it, and sustains the outage that it measures.
    pub fn back_off_in_outages(&self) {
        self.controls.backs_off.store(true, Ordering::Relaxed);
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
        self.controls.stopping.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread's error no longer matters.
            let _ = thread.join();
        }
    }
}

async fn run(target: SocketAddr, samples: &Mutex<Vec<Sample>>, controls: &Controls) {
    let mut tick = tokio::time::interval(EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut tries = JoinSet::new();
    let mut ticks = 0_u32;
    let mut answered_us = now_us();
    while !controls.stopping.load(Ordering::Relaxed) {
        tokio::select! {
            _ = tick.tick() => {
                ticks = ticks.wrapping_add(1);
                if controls.allows(ticks, Duration::from_micros(now_us().saturating_sub(answered_us))) {
                    tries.spawn(try_once(target));
                }
            }
            // A try neither panics nor is it cancelled.
            Some(Ok(sample)) = tries.join_next() => {
                if sample.ok {
                    answered_us = sample.done_us();
                }
                lock(samples).push(sample);
            }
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
    fn only_a_probe_that_backs_off_slows_down_in_an_outage_and_it_keeps_trying() {
        let controls = Controls::default();
        let attempts = |unanswered_ms| {
            let unanswered = Duration::from_millis(unanswered_ms);
            (0..500)
                .filter(|tick| controls.allows(*tick, unanswered))
                .count()
        };
        assert_eq!(attempts(5_000), 500);
        controls.backs_off.store(true, Ordering::Relaxed);
        assert_eq!((attempts(999), attempts(1_000)), (500, 25));
    }

    #[test]
    fn only_a_try_that_was_answered_from_behind_the_address_succeeds() {
        assert!(tried(b"\x15\x03\x01\x00\x02\x02\x46").ok);
        let closed = tried(b"");
        assert!(!closed.ok && !closed.error.is_empty());
        assert!(!tried(b"HTTP/1.0 400 Bad Request\r\n\r\n").ok);
    }
}
