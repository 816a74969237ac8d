//! The list of components. Their dependencies determine the planning order, not this list.

use crate::component::Component;

/// The components of a host.
pub fn components() -> &'static [&'static dyn Component] {
    &[
        &crate::khavip::Khavip,
        &crate::scheduler::Scheduler,
        &crate::controller_manager::ControllerManager,
        &crate::apiserver::Apiserver,
        &crate::etcd::Etcd,
        &crate::pki::Pki,
    ]
}
