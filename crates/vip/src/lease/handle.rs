//! The handle through which other threads configure, query and stop the lease thread. It never steps the state machine.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use khactl_lease::RecordBinding;

use super::clock::slept_ns;
use super::command::{Commands, HandOver};
use super::config::Prepared;
use super::contact_file::ContactFile;
use super::record_file::RecordFile;
use super::status::SharedStatus;
use super::thread::{Parts, run_thread};
use super::{Fitness, LeaseConfig, LeaseStatus, PushedConfig, VipPort};
use crate::fence::FencedProcess;

/// Dropped when the thread exits, even by a panic. Nothing is sent on the channel.
struct ExitGuard {
    shared_status: Arc<SharedStatus>,
    _sender: SyncSender<()>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared_status.fail("its thread panicked".to_owned());
        }
    }
}

/// Reading a snapshot older than this, in nanoseconds, triggers a refresh.
const STALE: u64 = 50_000_000;

/// Dropping the handle makes the thread hand over and exit, without waiting for it.
pub struct LeaseHandle {
    host: u64,
    commands: Arc<Commands>,
    shared_status: Arc<SharedStatus>,
    thread: Option<std::thread::JoinHandle<()>>,
    ended: Receiver<()>,
}

/// The keeper's interface to the lease thread.
#[derive(Clone)]
pub struct Announcer {
    commands: Arc<Commands>,
    shared_status: Arc<SharedStatus>,
    host: u64,
}

/// Held while this host's clients are being reset. A requested handover waits until it is dropped, for at most a few milliseconds.
#[must_use = "a hand-over waits for its drop"]
pub struct ClientResetGuard {
    commands: Arc<Commands>,
    number: u64,
}

/// Starts the lease thread: locks the record, binds the socket, closes the gate and removes a leftover address.
///
/// Fails with [`io::ErrorKind::WouldBlock`] if another process of this host has the record (P10), or with the error of
/// opening the record or binding the socket. The thread participates once it is configured, and proposes once it is fit.
pub fn spawn(config: LeaseConfig, port: Box<dyn VipPort>) -> io::Result<LeaseHandle> {
    let binding = RecordBinding {
        boot_id: config.boot_id,
        cluster: config.cluster,
        host: config.host_id,
    };
    let (record_file, record) = RecordFile::open(&config.record, binding, slept_ns())?;
    // Open this after locking the record, which guarantees a single writer.
    let contact_path = config.record.with_extension("contact");
    let (contact_file, contact) = ContactFile::open(&contact_path, binding)?;
    let socket = UdpSocket::bind(config.bind)?;
    socket.set_nonblocking(true)?;
    let commands = Arc::new(Commands::new()?);
    let shared_status = Arc::new(SharedStatus::default());
    let host = config.host_id;
    let parts = Parts {
        config,
        port,
        socket,
        record_file,
        record,
        contact_file,
        contact,
        commands: commands.clone(),
        shared_status: shared_status.clone(),
        incarnation: khactl_sys::entropy::seed()? | 1,
        seed: khactl_sys::entropy::seed()?,
    };
    let (sender, ended) = sync_channel(1);
    let exit_guard = ExitGuard {
        shared_status: shared_status.clone(),
        _sender: sender,
    };
    let thread = std::thread::Builder::new()
        .name("lease".to_owned())
        .spawn(move || {
            let _exit_guard = exit_guard;
            run_thread(parts);
        })?;
    Ok(LeaseHandle {
        host,
        commands,
        shared_status,
        thread: Some(thread),
        ended,
    })
}

impl LeaseHandle {
    /// Pushes a configuration (A9, P6). An invalid one is ignored, with the reason in the status field `config_error`.
    pub fn configure(&self, pushed: PushedConfig) {
        let prepared = Prepared::try_from(pushed);
        self.shared_status
            .set_config_error(prepared.as_ref().err().map(ToString::to_string));
        if let Ok(prepared) = prepared {
            self.commands
                .request(|requests| requests.pushed = Some(Box::new(prepared)));
        }
    }

    /// Sets this host's fitness, which is initially `Unable`.
    pub fn fit(&self, fitness: Fitness) {
        self.commands
            .request(|requests| requests.fitness = Some(fitness));
    }

    /// Replaces the list of processes to kill on quorum loss (docs/internals/fence.md).
    pub(crate) fn fence(&self, processes: Box<[FencedProcess]>) {
        self.commands
            .request(|requests| requests.fenced = Some(processes));
    }

    /// Take this before a handover or [`Self::shutdown`], and drop it once the clients have been reset.
    pub fn client_reset(&self) -> ClientResetGuard {
        ClientResetGuard {
            number: self.commands.begin_client_reset(),
            commands: self.commands.clone(),
        }
    }

    /// Hands over the lease (P9) if this host holds it. `None` selects the default successor.
    pub fn hand_over(&self, successor: Option<u64>) {
        self.commands
            .request(|requests| requests.hand_over = Some(HandOver { successor }));
    }

    pub fn announcer(&self) -> Announcer {
        Announcer {
            commands: self.commands.clone(),
            shared_status: self.shared_status.clone(),
            host: self.host,
        }
    }

    /// The latest status. If it is stale because the thread is idle, wakes the thread so that the next call gets a fresh one.
    pub fn status(&self) -> LeaseStatus {
        let status = self.shared_status.read();
        if status.read_boottime_ns > status.published_boottime_ns.saturating_add(STALE) {
            self.commands.request(|_| {});
        }
        status
    }

    /// Hands over (P9) and stops the thread. Returns false if it did not exit within `deadline`; the gate then closes at its own
    /// deadline.
    pub fn shutdown(mut self, deadline: Duration) -> bool {
        self.commands.request(|requests| requests.end = true);
        // Nothing is sent: the channel closes when the thread exits.
        let ended = self.ended.recv_timeout(deadline)
            == Err(std::sync::mpsc::RecvTimeoutError::Disconnected);
        if ended && let Some(thread) = self.thread.take() {
            // A panic of the thread was reported when it happened.
            let _panicked = thread.join();
        }
        ended
    }
}

impl Drop for ClientResetGuard {
    fn drop(&mut self) {
        self.commands.end_client_reset(self.number);
    }
}

impl Announcer {
    /// Requests a rate-limited announcement burst, which is sent only if this host is the holder.
    pub fn announce(&self) {
        self.commands.request(|requests| requests.announce = true);
    }

    /// The other member that holds the lease now, as far as this host knows.
    pub fn other_holder(&self) -> Option<u64> {
        let status = self.shared_status.read();
        let proposer = status.summary.proposer(status.read_boottime_ns);
        let holder = status.holder.or(proposer);
        holder.filter(|holder| *holder != self.host)
    }
}

impl Drop for LeaseHandle {
    fn drop(&mut self) {
        self.commands.request(|requests| requests.end = true);
    }
}
