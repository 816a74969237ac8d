//! The places that `spec.backup.targets` stands for on this host.

use khactl_backup::{
    Directory, Reserve, S3, S3Credentials, S3Options, Safeguards, Supervised, Target,
};
use khactl_model::spec::{BackupSpec, S3Spec, TargetSpec, ValidSpec};
use khactl_model::state::Role;
use khactl_model::status::Problem;
use khactl_plan::{etcd_quota_bytes, problem};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;

use super::copies::PeerCopies;
use super::refused;
use crate::error::AgentError;
use crate::pki::issue;
use crate::state::backup::Activity;
use crate::state::node::Node;

const DOING: &str = "open a backup target";
/// How long a bucket or another host may take to answer a probe. Longer than the limit of that host's own directory.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(35);

/// One place that holds backups. A target with `allHosts` is one for each control-plane host, so that each fails alone.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    /// The target's name, and `@HOST` for a copy on a host.
    pub id: String,
    /// The path or URL.
    pub location: String,
    /// Whether backups can be read back from here: not those of another host.
    pub readable: bool,
    /// The error says why it cannot be used at all.
    pub target: Result<Arc<dyn Target>, AgentError>,
    /// Held while a full backup is stored here and the older ones are pruned.
    pub upload: Arc<Mutex<()>>,
    /// For a share: its spec, and [`Safeguards::established`].
    share: Option<(TargetSpec, Arc<AtomicBool>)>,
}

impl Place {
    /// Whether a full backup is being stored here.
    pub(super) fn is_uploading(&self) -> bool {
        self.upload.try_lock().is_err()
    }

    /// Learns from the cluster state whether a share already has backups, which another host may have written.
    pub(super) fn update_share(&self, node: &Node) {
        if let Some((spec, established)) = &self.share {
            established.fetch_or(spec.is_established_share(&node.state()), Ordering::Relaxed);
        }
    }

    /// Sets or clears the problem of an activity in this place.
    pub(crate) fn note(&self, node: &Node, activity: Activity, failure: Option<&AgentError>) {
        let (code, what) = match activity {
            Activity::Prune => (
                problem::PRUNING_FAILED,
                "old backups cannot be deleted from",
            ),
            _ => (problem::TARGET_FAILING, "backups do not reach"),
        };
        // Only the backup host tries again, so nothing would clear the problem elsewhere. A command shows the failure itself.
        let retried = activity == Activity::Upload
            || node.backup.host(crate::time::boot_ms()) == Some(node.member.host_id);
        let found = failure.filter(|_| retried).map(|failure| Problem {
            code: code.to_owned(),
            host: node.member.host_name.clone(),
            text: format!("{what} target {}: {}", self.id, failure.wrong),
            advice: failure.advice.clone(),
        });
        node.backup.note(&self.id, activity, found);
    }

    /// Runs a call of the library on its target.
    ///
    /// # Errors
    /// The call's, or the reason why there is no target.
    pub(crate) async fn with<T, F>(
        &self,
        call: impl FnOnce(Arc<dyn Target>) -> F,
    ) -> Result<T, AgentError>
    where
        F: Future<Output = Result<T, khactl_backup::Error>>,
    {
        let done = call(self.target.clone()?).await;
        done.map_err(|error| refused(&format!("use backup target {}", self.id), &error))
    }
}

/// The backups of a spec.
///
/// # Errors
/// It has none.
pub(crate) fn configured<'a>(
    doing: &str,
    spec: &'a ValidSpec,
) -> Result<&'a BackupSpec, AgentError> {
    spec.backup.as_ref().ok_or_else(|| {
        AgentError::new(
            "KHA2525",
            doing,
            "the spec has no backup targets",
            "add `spec.backup` (docs/backup.md), or write a single archive with `khactl backup create --out FILE --recipient KEY`",
        )
    })
}

/// Every place, buckets first.
pub(crate) fn places(node: &Node, spec: &BackupSpec) -> Vec<Place> {
    let state = node.state();
    let mut places = Vec::new();
    for (name, target) in &spec.targets {
        let share = target.is_share().then(|| (target.clone(), Arc::default()));
        let place = |id: String, readable, found| Place {
            id,
            location: target.location().to_owned(),
            readable,
            target: found,
            upload: Arc::default(),
            share: share.clone(),
        };
        let supervised = |inner, location: &str| -> Arc<dyn Target> {
            Arc::new(Supervised {
                inner,
                location: location.to_owned(),
                cluster_id: node.member.cluster_id.clone(),
                limit: ANSWER_TIMEOUT,
            })
        };
        match target {
            TargetSpec::S3(bucket) => {
                let opened = credentials(node, name, bucket)
                    .and_then(|found| open_s3(bucket, found))
                    .map(|opened| supervised(opened, target.location()));
                places.insert(0, place(name.clone(), true, opened));
            }
            TargetSpec::Directory(directory) if !directory.all_hosts => {
                let established = share.as_ref().map(|(_, flag)| Arc::clone(flag));
                let opened = open_directory(node, &directory.directory, established);
                places.push(place(name.clone(), true, Ok(Arc::new(opened))));
            }
            TargetSpec::Directory(directory) => {
                let hosts = state.hosts.values();
                for host in
                    hosts.filter(|host| host.role == Role::ControlPlane && host.removal.is_none())
                {
                    let own = host.id == node.member.host_id;
                    let found: Arc<dyn Target> = if own {
                        Arc::new(open_directory(node, &directory.directory, None))
                    } else {
                        supervised(Arc::new(PeerCopies::new(node, host, name)), &host.name)
                    };
                    places.push(place(format!("{name}@{}", host.name), own, Ok(found)));
                }
            }
        }
    }
    for place in &places {
        place.update_share(node);
    }
    places
}

/// A directory target on this host.
pub(crate) fn open_directory(
    node: &Node,
    path: &str,
    established: Option<Arc<AtomicBool>>,
) -> Directory {
    Directory::new(path).with_safeguards(Safeguards {
        cluster_id: node.member.cluster_id.clone(),
        reserve: reserve(node),
        established,
        fstab: "/etc/fstab".into(),
    })
}

/// The space that backups leave to this host's etcd.
pub(super) fn reserve(node: &Node) -> Reserve {
    let spec = node.state().readable_spec();
    Reserve {
        etcd_directory: node.config.data("etcd"),
        quota_bytes: spec.map_or(0, |spec| etcd_quota_bytes(&spec)),
    }
}

/// The name under which a target's credentials are sealed.
pub(crate) fn credentials_name(target: &str) -> String {
    format!("backup-credentials/{target}")
}

/// The credentials of a target of the spec.
///
/// # Errors
/// None are stored.
pub(crate) fn credentials(
    node: &Node,
    name: &str,
    bucket: &S3Spec,
) -> Result<S3Credentials, AgentError> {
    if bucket.instance_credentials {
        return Ok(S3Credentials::Instance);
    }
    let (state, secret) = (node.state(), credentials_name(name));
    if !state.secrets.contains_key(&secret) {
        let advice = format!("run `khactl backup credentials set {name} -f FILE`");
        return Err(AgentError::new(
            "KHA2526",
            DOING,
            "it has no credentials",
            advice,
        ));
    }
    let text = issue::secret(&state, &node.sealing(), &secret)?;
    parse_credentials(&String::from_utf8_lossy(&text))
}

/// Credentials from the text of a file.
///
/// # Errors
/// It holds none.
pub(crate) fn parse_credentials(text: &str) -> Result<S3Credentials, AgentError> {
    S3Credentials::parse(text).map_err(|error| refused("read S3 credentials", &error))
}

/// A bucket.
///
/// # Errors
/// A setting is unusable.
pub(crate) fn open_s3(
    bucket: &S3Spec,
    credentials: S3Credentials,
) -> Result<Arc<dyn Target>, AgentError> {
    let options = S3Options {
        url: bucket.url.clone(),
        endpoint: bucket.endpoint.clone(),
        region: bucket.region.clone(),
        virtual_hosted: bucket.virtual_hosted,
        ca_pem: bucket.ca.clone(),
        credentials,
    };
    Ok(Arc::new(
        S3::new(&options).map_err(|error| refused(DOING, &error))?,
    ))
}
