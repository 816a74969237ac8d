//! The sets that khactl renders from the spec: the add-ons, and what `kubeadm join` needs.
//!
//! Names and selectors are kubeadm's, so that other tools find the objects, and so that those of a
//! kubeadm cluster can be taken over without touching an immutable field.

mod addon;
mod coredns;
pub mod imported;
mod kube_proxy;
mod kubeadm;
mod local_storage;
mod metrics_server;
pub mod network_policy;
mod objects;
pub mod pod_range;
mod workload;

#[cfg(test)]
mod tests;

use khactl_model::manifests::{Manifests, ObjectRef, RESERVED_PREFIX};
use khactl_model::spec::{ClusterSpec, SafeDefault};
use serde_json::Value;

use crate::manifest::{Object, Package, PackageError};

pub use addon::{Addon, Check, Decision, Draft, Health, Inputs, Observer, Scope, Survey};
pub use kubeadm::{ANONYMOUS_RULE, KUBEADM, kubeadm_objects};
pub(crate) use objects::RBAC;

/// Every add-on, in the order of `khactl bundle images` and `khactl check`.
pub static ADDONS: &[&Addon] = &[
    &coredns::ADDON,
    &kube_proxy::ADDON,
    &metrics_server::ADDON,
    &network_policy::ADDON,
    &local_storage::ADDON,
];

/// A rendered set.
#[derive(Debug)]
pub struct Rendered {
    /// Empty if the add-on is off.
    pub package: Package,
    /// The objects that are left out because a user's set declares them, each with that set.
    pub left_out: Vec<(ObjectRef, String)>,
}

/// Packages the objects of a built-in set.
pub fn render(bodies: Vec<Value>, stored: &Manifests) -> Result<Rendered, PackageError> {
    let (mut objects, mut left_out) = (Vec::new(), Vec::new());
    for body in bodies {
        let object = Object::new(body).map_err(PackageError::Invalid)?;
        let claim = stored.desired().find(|(set, other)| {
            !set.starts_with(RESERVED_PREFIX) && other.identity() == object.reference.identity()
        });
        match claim {
            Some((set, _)) => left_out.push((object.reference, set.to_owned())),
            None => objects.push(object),
        }
    }
    let package = Package::new(objects)?;
    Ok(Rendered { package, left_out })
}

/// The images of the enabled add-ons, and of those that `init` or `config defaults` would enable.
pub fn images(spec: &ClusterSpec) -> Vec<String> {
    let is_default = |field| SafeDefault::named(field).is_some_and(|it| it.is_lacking(spec));
    ADDONS
        .iter()
        .filter(|addon| addon.is_enabled(spec) || is_default(addon.field))
        .flat_map(|addon| {
            [
                addon.image_for(Inputs::new(spec)),
                (addon.helper_image)(spec),
            ]
        })
        .flatten()
        .collect()
}

/// What an operator should know about the add-ons that a change of the spec turns on or off.
pub fn change_notes(present: &ClusterSpec, next: &ClusterSpec) -> Vec<&'static str> {
    let (mut notes, mut deleted) = (Vec::new(), None);
    for addon in ADDONS {
        match [present, next].map(|spec| addon.is_enabled(spec)) {
            [false, true] => notes.extend(addon.note_when_added),
            [true, false] => {
                deleted = Some(DELETED);
                notes.extend(addon.note_when_removed);
            }
            _ => {}
        }
    }
    deleted.into_iter().chain(notes).collect()
}

const DELETED: &str = "an add-on is turned off: the objects that khactl created for it are deleted";
