//! The interface for injecting faults. keepalived's three configurations run on the same hosts and share each fault; each khactl
//! profile gets its own.

use crate::contender::Contender;
use crate::fault::Fault;

/// Contenders that are measured during the same fault.
pub(crate) trait Side {
    fn contenders(&self) -> &[Contender];

    /// The holder, if all hosts could take over and exactly one has every contender's address.
    fn settled(&self) -> Option<String>;

    /// Injects a fault on the holder.
    fn inject(&mut self, fault: Fault, holder: &str) -> anyhow::Result<()>;

    /// Undoes a fault, unless the hosts recover from it by themselves.
    fn undo(&mut self, fault: Fault, holder: &str) -> anyhow::Result<()>;
}
