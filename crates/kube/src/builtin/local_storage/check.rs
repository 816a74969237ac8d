//! A Pod claims a volume, and writes to it.

use khactl_errors::codes;
use serde_json::{Value, json};

use super::{ADDON, NAME};
use crate::check::{Fault, Outcome, Pod, Session, name_of, pods, retry, shell};
use crate::storage::{self, LOCAL_CLASS};

const CLAIM: &str = "data";
const WRITER: &str = "writer";
const SCRIPT: &str = "dd if=/tmp/name of=/data/name conv=fsync && cat /data/name";

/// The Pod runs on the node of one of `clients`, where exec works.
pub(super) async fn volume(session: &Session, clients: &[Pod]) -> Outcome {
    let classes = match retry(session.timeout, || storage::classes(&session.api)).await {
        Ok(classes) => classes,
        Err(error) => return fault(format!("the classes cannot be read: {error}")).into(),
    };
    let Some(class) = choose(&classes, session.has(&ADDON)) else {
        return Outcome::skipped(
            "the cluster has neither spec.addons.localStorage nor a default StorageClass that \
             deletes its volumes",
        );
    };
    let detail = format!("a Pod writes to a volume of the class {class}");
    Outcome::of([write(session, clients, class).await], detail)
}

/// A class that retains its volumes would keep one from every run, and one without a
/// provisioner would use up a prepared disk.
fn choose(classes: &[Value], has_addon: bool) -> Option<&str> {
    classes
        .iter()
        .filter(|class| class["provisioner"] != "kubernetes.io/no-provisioner")
        .find(|class| storage::is_default(class) && class["reclaimPolicy"] == "Delete")
        .map(name_of)
        .or(has_addon.then_some(LOCAL_CLASS))
}

async fn write(session: &Session, clients: &[Pod], class: &str) -> Result<(), Fault> {
    let claim = json!({
        "metadata": {"name": CLAIM},
        "spec": {
            "storageClassName": class,
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Gi"}},
        },
    });
    let created = session.create("persistentvolumeclaims", &claim).await;
    created.map_err(|error| fault(format!("the claim cannot be created: {error}")))?;
    let nodes: Vec<&str> = clients.iter().map(|pod| pod.node.as_str()).collect();
    let mut object = pods::object(session, WRITER, &nodes);
    object["metadata"]["labels"]["app"] = WRITER.into();
    let spec = &mut object["spec"];
    spec["securityContext"]["fsGroup"] = json!(65534);
    spec["volumes"] = json!([{"name": CLAIM, "persistentVolumeClaim": {"claimName": CLAIM}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": CLAIM, "mountPath": "/data"}]);
    let pod = match pods::run(session, "the volume's node", object).await {
        Ok(pod) => pod,
        Err(Fault { detail, .. }) => {
            let event = pods::last_event(session, CLAIM).await;
            let event = event.as_deref().unwrap_or("it has no event");
            return Err(fault(format!(
                "{detail}; the claim has the class {class}, and {event}"
            )));
        }
    };
    let output = retry(session.timeout, || shell(session, &pod, SCRIPT)).await?;
    if output.lines().any(|line| line == WRITER) {
        return Ok(());
    }
    Err(fault(format!(
        "a Pod cannot write to its volume: {}",
        output.trim()
    )))
}

fn fault(cause: String) -> Fault {
    let advice = format!(
        "see `khactl status`, and your storage driver's log or \
         `kubectl -n kube-system logs deployment/{NAME}`"
    );
    Fault::new(codes::CHECK_VOLUME_FAILED, cause, &advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_class_is_tried_unless_it_would_keep_the_volume() {
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
        let metadata = json!({"name": "ceph", "annotations": annotations});
        let class = |policy: &str| json!({"metadata": metadata, "reclaimPolicy": policy});
        assert_eq!(choose(&[class("Delete")], true), Some("ceph"));
        assert_eq!(choose(&[class("Retain")], true), Some(LOCAL_CLASS));
        assert_eq!(choose(&[class("Retain")], false), None);
    }
}
