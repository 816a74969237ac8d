//! Manages the VIP address on this host: adds, removes, announces and maintains it, and cleans up after a predecessor. The lease
//! decides which host holds it.
//!
//! ```text
//!  lease thread ──▶ Port (announce: one system call, prepared) ──▶ netlink worker: adds and removes
//!    ▲               │ Hold: wanted, deadline
//!    │ announce!     ▼
//!  keeper thread: renews and repairs the address, watches netlink events, detects address
//!                 conflicts (conflict), maintains the peers' neighbour entries (peers)
//! ```

mod conflict;
mod detector;
mod filter;
mod hold;
mod host_settings;
mod keeper;
mod leftover;
mod netlink;
mod netlink_worker;
mod observed;
mod order;
mod peers;
mod port;
mod target;
mod who_has;

pub use hold::Hold;
pub use host_settings::HostSettings;
pub use keeper::Keeper;
pub use leftover::Leftover;
pub use observed::Observed;
pub use port::Port;
pub use target::{Selector, Target, Vip};
pub use who_has::who_has;

pub(crate) use netlink::Netlink;
pub(crate) use peers::{PeerConfig, clear_neighbours};
