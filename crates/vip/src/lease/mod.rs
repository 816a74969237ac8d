//! The lease thread: carries out what the pure machine of `khactl_lease` decides, on a thread of its own.
//!
//! The thread receives datagrams, steps the state machine and applies its effects in order. It makes no lease decisions, never waits
//! for a disk, takes no lock that another thread holds for long, and allocates only on a config push.
//!
//! ```text
//!   config push ──► LeaseHandle ──bounded channel + wake-up──► thread ──► VipPort (gate, address, announcements)
//!                        ▲                                       │  ▲
//!                        └──────── status snapshot ──────────────┘  └──► UDP 9443, record on tmpfs
//! ```

mod authentication;
mod burst;
mod clock;
mod command;
mod config;
mod contact_file;
mod distribution;
mod fencing;
mod handle;
mod handover_delay;
mod observation;
mod record_file;
mod release;
mod status;
mod thread;
mod timer;
mod unclosed;
mod verifier;

#[cfg(test)]
mod tests;

pub use config::{Member, PushedConfig};
pub use handle::{Announcer, ClientResetGuard, LeaseHandle, spawn};
pub use observation::{PeerSummary, Summary};
pub use record_file::RecordFile;
pub use release::{DeadRelease, release_dead};
pub use status::{Counters, LeaseStatus};
pub use verifier::Verifier;

use std::net::SocketAddr;
use std::path::PathBuf;

/// What the lease thread does to the host. Every call is made on the lease thread and has to be quick: it must not
/// wait for anything that another process can hold up for long.
pub trait VipPort: Send {
    /// Opens the gate until the absolute `CLOCK_BOOTTIME` in nanoseconds, or closes it when that is 0 (or past).
    ///
    /// A failure to open makes the host release the lease. A failure to close is retried until the last deadline; until then the host
    /// sends no release and answers no request.
    fn open(&mut self, until_boottime_ns: u64) -> std::io::Result<()>;
    /// Puts the address on the interface, or begins to. Called after `open`.
    fn add_address(&mut self);
    /// Removes the address. Blocks until it is gone, unless an exact gate already drops its traffic. Also called at startup, to remove
    /// a leftover.
    fn remove_address(&mut self);
    /// Whether adding the address has been blocked for so long that another host should take over.
    fn is_add_stalled(&self) -> bool {
        false
    }
    /// Sends one announcement per address. When is decided by the lease (0, 20, 100, 500 ms after a takeover, then every
    /// 10 s) and, after something happened on the link, by the thread.
    fn announce(&mut self);
}

/// How well this host could serve clients of the VIP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fitness {
    /// Fully eligible.
    Able,
    /// Acquires the VIP only if no `Able` host does: it may be able to serve, but no health check confirms that.
    LastResort,
    /// Never acquires the VIP, but keeps it if it is the holder.
    Unable,
}

/// The lease thread's fixed settings.
#[derive(Debug, Clone)]
pub struct LeaseConfig {
    /// This host's ID in the member list.
    pub host_id: u64,
    /// The address to receive datagrams at: the host's own, as an IP literal, port 9443.
    pub bind: SocketAddr,
    /// The cluster's id. Datagrams and records of another cluster are refused.
    pub cluster: [u8; 16],
    /// The record's file, on tmpfs: it must not survive a reboot. A lock on it keeps two processes apart (P10). Beside it,
    /// with the extension `contact`, is what the fence keeps for the next process.
    pub record: PathBuf,
    /// The kernel's boot id (`/proc/sys/kernel/random/boot_id`). A record of another boot counts for nothing (A8).
    pub boot_id: [u8; 16],
}
