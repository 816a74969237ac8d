//! Records which machines answer for the VIP, and detects when two do so at once.
//!
//! ```text
//! observer: probes each host's MAC for the VIP ──▶ bridge ──▶ hosts
//! capture:  reads what hosts send at the bridge's ports ──▶ sightings ──▶ answers ──▶ overlaps
//! ```
//!
//! A frozen holder sends nothing by itself, so the observer probes every host. Frames are captured once, on entering the switch and
//! before partition rules apply, so forwarded copies are not counted and dropped replies are. Both threads use real-time priority where
//! permitted, and timestamps come from the kernel.
//!
//! The oracle never relies on a host's own view, and changes nothing on a host.

mod answers;
mod filter;
mod observer;
mod probe;
mod sighting;

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use khactl_sys::capture::Capture;
use khactl_sys::realtime::{Privilege, fifo_thread};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

pub use answers::{Answers, Overlap, Span};
pub use observer::{PROBE_INTERVAL, SILENT_AFTER};
pub use sighting::{Mac, Protocol, Sighting};

use crate::error::{LabError, Result};
use crate::host::LabHost;
use crate::lab::Lab;
use crate::layout::HostLayout;
use crate::routed::PORT_PREFIX;
use observer::Observer;

/// Above every process under test, so that none can starve the oracle.
const PRIORITY: i32 = 60;

/// How often the capture thread checks whether to stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Covers the last relevant field, the target of a neighbor advertisement.
const FRAME_LEN: usize = 128;

/// A running oracle. Dropping it stops the threads and unplugs the observer.
#[derive(Debug)]
pub struct Oracle {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    realtime: Privilege,
    observer: Observer,
}

/// State shared with the threads.
#[derive(Debug, Default)]
struct Shared {
    stopped: AtomicBool,
    answers: Mutex<Answers>,
    /// Why a thread failed.
    failure: Mutex<Option<String>>,
}

impl Oracle {
    /// Watches the lab's hosts for these VIPs from now on.
    pub fn start(lab: &Lab, vips: &[IpAddr]) -> Result<Self> {
        let observer = Observer::plug_in(lab)?;
        let mut oracle = Self {
            shared: Arc::new(Shared::default()),
            threads: Vec::new(),
            realtime: Privilege::Granted,
            observer,
        };
        oracle.start_capture(&lab.switch().netns_file(), vips)?;
        let hosts: Vec<_> = lab.hosts().iter().map(LabHost::layout).collect();
        oracle.start_observer(&hosts, vips)?;
        Ok(oracle)
    }

    /// Returns the answers so far. Fails if a thread failed or frames were dropped, since an incomplete capture proves nothing.
    pub fn answers(&self) -> Result<Answers> {
        if let Some(failure) = lock(&self.shared.failure).clone() {
            return Err(LabError::Oracle { failure });
        }
        Ok(lock(&self.shared.answers).clone())
    }

    /// Whether its threads are real-time.
    pub fn realtime(&self) -> &Privilege {
        &self.realtime
    }

    fn start_capture(&mut self, switch: &Path, vips: &[IpAddr]) -> Result<()> {
        let vips = vips.to_vec();
        self.start_thread("oracle-capture", switch, move |shared| {
            let capture = Capture::open(&filter::program(&vips))?;
            let forwarding: Vec<u32> = khactl_sys::interfaces::list()?
                .into_iter()
                .filter(|port| port.name == "br0" || port.name.starts_with(PORT_PREFIX))
                .map(|port| port.index)
                .collect();
            Ok(move || {
                while !shared.stopped.load(Ordering::Relaxed) {
                    if capture.wait(STOP_POLL_INTERVAL)? {
                        read_frames(&capture, &forwarding, &vips, &shared.answers)?;
                    }
                }
                Ok(())
            })
        })
    }

    fn start_observer(&mut self, hosts: &[&HostLayout], vips: &[IpAddr]) -> Result<()> {
        let targets: Vec<Mac> = hosts
            .iter()
            .filter_map(|host| sighting::mac_of(&host.mac))
            .collect();
        let probes = self.observer.probes(&targets, vips);
        let netns = self.observer.netns_file();
        self.start_thread("oracle-observer", &netns, move |shared| {
            let socket = khactl_sys::packet::frame_socket(index_of("eth0")?)?;
            Ok(move || {
                while !shared.stopped.load(Ordering::Relaxed) {
                    observer::send_round(&socket, &probes)?;
                }
                Ok(())
            })
        })
    }

    /// Starts a thread in `netns`. `prepare` opens its resources there and returns its main loop.
    fn start_thread<L>(
        &mut self,
        name: &str,
        netns: &Path,
        prepare: impl FnOnce(Arc<Shared>) -> io::Result<L> + Send + 'static,
    ) -> Result<()>
    where
        L: FnOnce() -> io::Result<()>,
    {
        let namespace = File::open(netns).map_err(LabError::file("open", netns))?;
        let shared = Arc::clone(&self.shared);
        let (prepared, ready) = mpsc::channel();
        let body = move || {
            let entered =
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                    .map_err(io::Error::from)
                    .and_then(|()| prepare(Arc::clone(&shared)));
            let live = match entered {
                Ok(live) => live,
                Err(error) => {
                    // Cannot fail: the spawning thread is waiting.
                    let _ = prepared.send(Err(error));
                    return;
                }
            };
            let _ = prepared.send(Ok(fifo_thread(PRIORITY)));
            if let Err(error) = live() {
                *lock(&shared.failure) = Some(error.to_string());
            }
        };
        let failed = |source| LabError::OracleStart {
            thread: name.to_owned(),
            source,
        };
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(body)
            .map_err(failed)?;
        self.threads.push(thread);
        let stopped = || io::Error::other("the thread exited");
        self.realtime = ready
            .recv()
            .map_err(|_| failed(stopped()))?
            .map_err(failed)?;
        Ok(())
    }
}

impl Drop for Oracle {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A panic has already been printed.
            let _ = thread.join();
        }
    }
}

/// Records all pending frames.
fn read_frames(
    capture: &Capture,
    forwarding: &[u32],
    vips: &[IpAddr],
    answers: &Mutex<Answers>,
) -> io::Result<()> {
    let mut frame = [0; FRAME_LEN];
    loop {
        let captured = match capture.next(&mut frame) {
            Ok(Some(captured)) => captured,
            Ok(None) => break,
            // A port went down, as it does with every power cut.
            Err(error) if error.raw_os_error() == Some(NETWORK_DOWN) => continue,
            Err(error) => return Err(error),
        };
        // Frames delivered to the bridge itself, or forwarded by a router, were already captured at their sender's port.
        if forwarding.contains(&captured.interface) {
            continue;
        }
        if let Some(seen) = Sighting::read(&frame[..captured.len], captured.at, vips) {
            lock(answers).record(&seen);
        }
    }
    match capture.dropped()? {
        0 => Ok(()),
        dropped => Err(io::Error::other(format!("{dropped} frames were dropped"))),
    }
}

/// ENETDOWN
const NETWORK_DOWN: i32 = rustix::io::Errno::NETDOWN.raw_os_error();

/// The index of an interface in the calling thread's namespace.
fn index_of(name: &str) -> io::Result<u32> {
    khactl_sys::interfaces::list()?
        .into_iter()
        .find(|interface| interface.name == name)
        .map(|interface| interface.index)
        .ok_or_else(|| io::Error::other(format!("there is no {name}")))
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
