//! The VIP on this host: adding and removing it, announcing it, guarding it while it is held and
//! clearing it away when a predecessor left it behind. Who holds it is the lease's to decide.
//!
//! ```text
//!  lease thread ──▶ Port (announce: one system call, prepared) ──▶ hand thread: adds and removes
//!    ▲               │ Hold: wanted, deadline
//!    │ announce!     ▼
//!  keeper thread: renews and mends the address, watches the kernel's news, asks and listens who else
//!                 claims the VIP (conflict), keeps the peers' neighbour entries (peers)
//! ```

mod announcement;
mod conflict;
mod filter;
mod hand;
mod hold;
mod host_settings;
mod inquiry;
mod keeper;
mod leftover;
mod netlink;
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
pub(crate) use peers::{Acquaintance, clear_neighbours};
