//! `spec.security.podSecurity`: the API servers' admission configuration, and when the namespaces
//! of existing workloads need their labels.
//!
//! The enforcement is in the spec, and the labels are in etcd, whose data a restore or an import
//! replaces. A note records for which data the leader has brought the two into agreement.

use khactl_model::command::{OperationKind, RestoreStep};
use khactl_model::spec::{ClusterSpec, Mode};
use khactl_model::state::{ClusterState, Note};
use serde::{Deserialize, Serialize};

/// The API server's flag that names the file.
pub const FLAG: &str = "admission-control-config-file";
/// In the API server's directory.
pub const FILE: &str = "pod-security.yaml";
/// The first minor version of Kubernetes in which the admission plug-in is on by default.
const FIRST_MINOR: u16 = 23;
/// `v1` exists from 1.25. During an upgrade, an API server may be one minor version behind.
const V1_MINOR: u16 = 26;

/// Whether khactl's admission configuration is active.
pub fn enforces(spec: &ClusterSpec) -> bool {
    configuration(spec).is_some()
}

/// `None` unless the API servers get khactl's admission configuration.
pub(crate) fn configuration(spec: &ClusterSpec) -> Option<String> {
    let arguments = &spec.control_plane.api_server.extra_args;
    let minor = spec.control_plane.kubernetes_version?.minor;
    let is_wanted = spec.security.pod_security == Some(true)
        && spec.control_plane.mode == Mode::Managed
        && minor >= FIRST_MINOR
        && !arguments.contains_key(FLAG);
    let version = if minor < V1_MINOR { "v1beta1" } else { "v1" };
    // Without `warn`, the author of a Deployment would not learn that its Pods are refused.
    is_wanted.then(|| {
        format!(
            "apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/{version}
    kind: PodSecurityConfiguration
    defaults: {{enforce: baseline, warn: baseline}}
    exemptions: {{namespaces: [kube-system]}}
"
        )
    })
}

/// The data that the leader has examined last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Labeling {
    /// A restore on a clean host keeps the notes, but creates the cluster anew.
    created_at_ms: i64,
    /// The ID of the newest restore on the running cluster; 0 for none.
    restore: u64,
    /// Whether the data has its labels, and is marked as being from a time of enforcement.
    pub is_enforced: bool,
    /// The first few namespaces that the leader has labeled in this data.
    pub labeled: Vec<String>,
}

impl Note for Labeling {
    const NAME: &str = "pod-security";
}

impl Labeling {
    /// What the leader has to bring about; `None` if the data agrees with the spec.
    pub fn due(spec: &ClusterSpec, state: &ClusterState) -> Option<Self> {
        let noted: Self = state.note();
        if spec.security.pod_security.is_none() && !noted.is_enforced {
            return None;
        }
        // A change that turns it off may still be rolled back.
        let is_enforced = enforces(spec)
            || (noted.is_enforced && state.older_specs_in_use().any(|older| enforces(&older)));
        let wanted = Self {
            is_enforced,
            ..Self::of_data(state)
        };
        (!noted.covers(&wanted) || noted.is_enforced != is_enforced).then_some(wanted)
    }

    /// Whether the leader has yet to examine the data in use.
    pub fn is_awaited(spec: &ClusterSpec, state: &ClusterState) -> bool {
        enforces(spec) && !state.note::<Self>().covers(&Self::of_data(state))
    }

    fn of_data(state: &ClusterState) -> Self {
        let mut newest_first = state.operations.iter().rev();
        let restore = newest_first.find(|(_, it)| {
            it.kind == OperationKind::Restore && it.finished(RestoreStep::Commit.as_str())
        });
        Self {
            created_at_ms: state.cluster.as_ref().map_or(0, |it| it.created_at_ms),
            restore: restore.map_or(0, |(id, _)| *id),
            ..Self::default()
        }
    }

    /// The journal forgets old restores, so `data` may name an earlier one.
    fn covers(&self, data: &Self) -> bool {
        self.created_at_ms == data.created_at_ms && self.restore >= data.restore
    }
}

#[cfg(test)]
mod tests {
    use khactl_model::spec::ValidSpec;
    use khactl_model::state::{Cluster, SealedSecret};

    use super::*;

    fn spec(minor: u32, security: &str, arguments: &str) -> ValidSpec {
        let text = format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  \
             vip: {{addresses: [10.77.0.100/24]}}\n  security: {{{security}}}\n  controlPlane:\n    \
             kubernetesVersion: v1.{minor}.0\n    bundle: /b\n    \
             apiServer: {{extraArgs: {{{arguments}}}}}\n"
        );
        ClusterSpec::parse_stored(&text).unwrap_or_else(|problems| panic!("{problems}"))
    }

    #[test]
    fn the_configuration_suits_the_version_and_gives_way_to_the_users_own() {
        let on = "podSecurity: true";
        for (minor, version) in [(23, "v1beta1"), (25, "v1beta1"), (26, "v1"), (34, "v1")] {
            let text = configuration(&spec(minor, on, "")).unwrap();
            let line = format!("pod-security.admission.config.k8s.io/{version}\n");
            assert!(text.contains(&line), "{text}");
        }
        assert!(!enforces(&spec(34, "", "")));
        assert!(!enforces(&spec(34, "podSecurity: false", "")));
        assert!(!enforces(&spec(34, on, &format!("{FLAG}: /etc/own.yaml"))));
    }

    #[test]
    fn controllers_wait_for_the_labels_only_in_data_that_the_leader_has_not_examined() {
        let [on, off, unset] =
            ["podSecurity: true", "podSecurity: false", ""].map(|it| spec(34, it, ""));
        let state = |created_at_ms, note: &Labeling| {
            let secret = SealedSecret {
                public_pem: note.to_json(),
                name: String::new(),
                sealed: Vec::new(),
            };
            ClusterState {
                cluster: Some(Cluster {
                    id: String::new(),
                    name: String::new(),
                    created_at_ms,
                }),
                secrets: [(Labeling::secret_name(), secret)].into(),
                ..ClusterState::default()
            }
        };
        let new = state(1, &Labeling::default());
        assert!(Labeling::is_awaited(&on, &new));
        assert!(!Labeling::is_awaited(&unset, &new));
        assert_eq!(Labeling::due(&unset, &new), None);

        let mut done = Labeling::due(&on, &new).unwrap();
        done.restore = 7;
        let settled = state(1, &done);
        assert!(!Labeling::is_awaited(&on, &settled));
        assert_eq!(Labeling::due(&on, &settled), None);
        for spec in [&off, &unset] {
            assert!(!Labeling::due(spec, &settled).unwrap().is_enforced);
        }
        assert!(Labeling::is_awaited(&on, &state(2, &done)), "a clean host");

        done.is_enforced = false;
        let failed = state(1, &done);
        assert!(!Labeling::is_awaited(&on, &failed));
        assert!(Labeling::due(&on, &failed).unwrap().is_enforced);
    }
}
