//! In a cluster that kubeadm created, the roles and bindings for `kubeadm join` stay the site's.
//! One that is missing was deleted on purpose, and one that differs may have been narrowed.
//!
//! The objects themselves show who created the cluster. That also holds for an import by an
//! earlier release, and after a restore.

use khactl_model::manifests::{ObjectRef, ObjectState, ObjectStatus};

use super::decide::Live;
use super::discovery::Discovery;
use super::failure::ReconcileError;
use super::{Pass, Reconciler};
use crate::builtin::{KUBEADM, RBAC};

/// The reason in the status of a rule that is not created.
pub(super) const ABSENT: &str = "the imported cluster lacks it, and khactl does not create it";

/// Whether the object is one of the roles and bindings for `kubeadm join`.
pub fn is_join_rule(set: &str, object: &ObjectRef) -> bool {
    set == KUBEADM && object.group() == RBAC
}

/// The rules that an imported cluster lacks.
pub fn absent_rules(objects: &[ObjectStatus]) -> impl Iterator<Item = &ObjectRef> {
    let absent =
        |status: &&ObjectStatus| status.state == ObjectState::Kept && status.reason == ABSENT;
    objects.iter().filter(absent).map(|status| &status.object)
}

impl Reconciler {
    /// Whether the cluster has an object of the set that khactl did not create. `kubeadm-config`
    /// does not count, because operators also write it for their network plug-ins.
    pub(super) async fn is_imported(
        &self,
        pass: &Pass<'_>,
        discovery: &mut Discovery,
    ) -> Result<bool, ReconcileError> {
        let objects = pass.set.objects.iter();
        for object in objects.filter(|object| object.name != "kubeadm-config") {
            let resource = discovery.resource(pass.api, &object.api_version, &object.kind);
            let Some(resource) = resource.await? else {
                continue;
            };
            let live: Option<Live> = pass.api.metadata(&resource.path(object)).await?;
            if live.is_some_and(|live| !self.has_created(object, &live)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
