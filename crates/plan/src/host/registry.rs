//! The list of components. Their dependencies determine the planning order, not this list.

use crate::host::component::Component;

/// The components of a host.
pub fn components() -> &'static [&'static dyn Component] {
    &[
        &crate::host::khavip::Khavip,
        &crate::host::scheduler::Scheduler,
        &crate::host::controller_manager::ControllerManager,
        &crate::host::apiserver::Apiserver,
        &crate::host::etcd::Etcd,
        &crate::host::pki::Pki,
    ]
}
