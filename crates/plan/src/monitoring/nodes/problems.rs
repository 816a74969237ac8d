//! The problems of nodes. Their number does not grow with the cluster.

use std::collections::{BTreeMap, BTreeSet};

use khactl_errors::problem::Known;
use khactl_errors::{codes, counted};
use khactl_model::nodes::NodeReport;
use khactl_model::spec::{NodesSpec, PodNetwork};
use khactl_model::state::Held;
use khactl_model::status::states;
use khactl_model::status::{ClusterStatus, Problem};

use super::{NodesView, Paths, Phase, field};
use crate::nodes::has_kubelet;
use crate::version;

const PER_CODE_MAX: usize = 10;
const EXPIRY_MS: i64 = 30 * 86_400_000;

/// Which problems of nodes a status could not show. Their alerts must not resolve.
#[derive(Debug, Default)]
pub struct Coverage {
    /// The empty name stands for the problems without a host.
    hidden_hosts: BTreeSet<String>,
    lacks_objects: bool,
    /// The hosts whose paths in the pod network are not known.
    unprobed: BTreeSet<String>,
}

impl Coverage {
    /// Whether the status would show this problem if it still existed.
    pub fn covers(&self, problem: &Problem) -> bool {
        let declared = problem.declared();
        if self.lacks_objects && declared.known == Known::NodeObjects {
            return false;
        }
        let is_unprobed = |name: &String| self.unprobed.contains(name);
        if declared.known == Known::Paths
            && (is_unprobed(&problem.host) || is_unprobed(&problem.subject))
        {
            return false;
        }
        !(declared.is_of_nodes() && self.hidden_hosts.contains(&problem.host))
    }
}

pub(super) fn add(
    view: &NodesView<'_>,
    spec: &NodesSpec,
    paths: Paths<'_>,
    status: &mut ClusterStatus,
) -> Coverage {
    let (mut found, mut hidden_hosts) = (paths.problems, BTreeSet::new());
    found.extend(view.mass_loss_problem());
    let lacks_objects = view.facts.objects.is_none();
    if !view.is_settled() || lacks_objects {
        hidden_hosts.insert(String::new());
    }
    found.extend(super::pools::problems(view, spec));
    if view.is_settled() && view.facts.configs.base.is_none() {
        let text = format!(
            "the leader lacks the node bundle {}, so no node can join or be updated",
            spec.bundle
        );
        found.push(Problem::new(codes::NODE_STATUS_NO_BUNDLE, text));
    }
    let held = Held::nodes(view.state);
    for (name, record) in &view.state.nodes.records {
        let phase = view.phase(name, record);
        if matches!(phase, Phase::Maintenance | Phase::Removing) {
            continue;
        }
        if !matches!(phase, Phase::Ready | Phase::NotReady | Phase::Draining) {
            hidden_hosts.insert(name.clone());
        }
        // A lost member has a problem already.
        let is_lost_member = status
            .hosts
            .iter()
            .any(|host| host.name == *name && host.state == states::SILENT);
        let is_starting =
            matches!(phase, Phase::Joining | Phase::Rebooting) && !held.contains(name);
        if is_lost_member {
            continue;
        }
        if is_starting {
            let report = view.facts.report(name, view.boot_ms);
            let problems = report.into_iter().flat_map(|report| &report.problems);
            let lasting = problems.filter(|own| own.declared().lasting);
            found.extend(lasting.map(|own| reported(name, own)));
            continue;
        }
        if view.state.nodes.fencing.confirmed(name).is_none() {
            found.extend(view.lost_problem(name, record));
        }
        if let Some(report) = view.facts.report(name, view.boot_ms) {
            found.extend(of_report(name, report, view.wall_ms));
            found.extend(ignores_network(spec, name, report));
            if held.contains(name) {
                found.push(held_kubelet(name));
            } else if phase == Phase::NotReady {
                found.push(not_ready(view, spec, name, report));
            }
        } else if phase == Phase::Silent {
            found.push(
                Problem::new(codes::NODE_STATUS_SILENT, "its node agent is not reporting")
                    .on(name)
                    .fact("ADDRESS", record.address),
            );
        }
    }
    if spec.network == PodNetwork::Builtin {
        found.extend(unreached(view));
    }
    let mut counts = BTreeMap::<String, usize>::new();
    for next in found {
        let count = counts.entry(next.code.clone()).or_default();
        *count += 1;
        if *count > PER_CODE_MAX {
            hidden_hosts.insert(next.host);
        } else {
            status.problems.push(next);
        }
    }
    for (code, count) in counts
        .into_iter()
        .filter(|(_, count)| *count > PER_CODE_MAX)
    {
        let more = counted(count - PER_CODE_MAX, "more problem", "more problems");
        let advice = "look for a common cause; `khactl node list` and `kubectl get nodes` show \
            every node";
        status.problems.push(
            Problem::new(&code, format!("nodes have {more} with this code")).with_advice(advice),
        );
    }
    Coverage {
        hidden_hosts,
        lacks_objects,
        unprobed: paths.unknown.into_iter().map(str::to_owned).collect(),
    }
}

fn held_kubelet(name: &str) -> Problem {
    let text = "its kubelet is held after a restore or a recovery, because a StatefulSet's Pod on \
        its disk may have a successor on another node. Meanwhile, Kubernetes evicts no Pods from \
        lost nodes";
    Problem::new(codes::NODE_STATUS_KUBELET_HELD, text).on(name)
}

fn of_report(name: &str, report: &NodeReport, wall_ms: i64) -> Vec<Problem> {
    let mut found: Vec<Problem> = report
        .problems
        .iter()
        .map(|own| reported(name, own))
        .collect();
    if let Some(at_ms) = report
        .certificates_expire_at_ms
        .filter(|at_ms| *at_ms < wall_ms + EXPIRY_MS)
    {
        let when = if at_ms <= wall_ms {
            "has expired"
        } else {
            "expires within 30 days"
        };
        let text = format!("a certificate of the node {when}");
        found.push(Problem::new(codes::NODE_STATUS_CERTIFICATE, text).on(name));
    }
    let own = env!("CARGO_PKG_VERSION");
    if is_too_old(&report.version, own) {
        let text = format!(
            "its node agent runs {}, more than one release behind the leader's {own}",
            field(&report.version)
        );
        found.push(Problem::new(codes::NODE_STATUS_AGENT_TOO_OLD, text).on(name));
    }
    found
}

fn ignores_network(spec: &NodesSpec, name: &str, report: &NodeReport) -> Option<Problem> {
    let blocks = spec.block_external == Some(true) && spec.network == PodNetwork::Builtin;
    (blocks && !report.blocks_external).then(|| {
        let text = format!(
            "its node agent runs {}, which ignores spec.nodes.blockExternal, so other machines \
             can reach every Pod through it",
            field(&report.version)
        );
        Problem::new(codes::OVERLAY_FIELD_IGNORED, text).on(name)
    })
}

/// A node may use only the codes of nodes: decisions about etcd's data depend on others, and each code is a metric series.
pub(super) fn reported(name: &str, own: &Problem) -> Problem {
    let printable = |text: &str| text.replace(char::is_control, " ");
    let (code, subject) = if own.declared().is_of_nodes() {
        (own.code.as_str(), own.subject.clone())
    } else {
        (
            codes::NODE_STATUS_AGENT_PROBLEM,
            format!("{} {}", own.code, own.subject),
        )
    };
    Problem::new(code, printable(&own.text))
        .on(name)
        .about(printable(subject.trim()))
        .with_advice(printable(&own.advice))
}

/// The first release of a major version cannot know the last of the one before, and accepts all of them.
pub(super) fn is_too_old(node: &str, leader: &str) -> bool {
    let (Some(node), Some((major, minor, _))) = (version::numbers(node), version::numbers(leader))
    else {
        return false;
    };
    let oldest = minor
        .checked_sub(1)
        .map_or((major.saturating_sub(1), 0, 0), |before| (major, before, 0));
    node < oldest
}

fn not_ready(view: &NodesView<'_>, spec: &NodesSpec, name: &str, report: &NodeReport) -> Problem {
    let logs = "see `journalctl -u khanode` and the logs in /var/log/khactl there";
    let (text, advice) = if !has_kubelet(view.spec, view.state, name) {
        ("its part of the pod network is not ready", logs.to_owned())
    } else if !report.healthy {
        (
            "its kubelet, containerd or pod network is not ready",
            logs.to_owned(),
        )
    } else if view.facts.object(name).is_none() {
        (
            "its kubelet runs, but has no Node object",
            format!(
                "run `khactl restart kubelet` there, because a kubelet registers only when it starts; if that does not help, {logs}"
            ),
        )
    } else if spec.network == PodNetwork::None {
        (
            "its Node is not Ready",
            format!(
                "install a network plug-in if there is none, and see `kubectl describe node {name}`"
            ),
        )
    } else {
        (
            "its Node is not Ready",
            format!("see `kubectl describe node {name}`"),
        )
    };
    Problem::new(codes::NODE_STATUS_NOT_READY, text)
        .on(name)
        .with_advice(advice)
}

fn unreached(view: &NodesView<'_>) -> Vec<Problem> {
    let nodes = &view.state.nodes;
    let mut found = Vec::new();
    for (name, object) in view.facts.objects.iter().flatten() {
        let record = nodes
            .records
            .get(name)
            .filter(|_| has_kubelet(view.spec, view.state, name));
        let (cause, advice) = match record {
            None if !nodes.removed.contains(name) => (
                "khactl does not run this Node",
                "drain and delete the Node. If khactl has removed the host, run `khactl reset` there. If another tool joined it, undo \
                 that, disable its kubelet and containerd, and join it with a token from `khactl token create --role node`",
            ),
            Some(record) if matches!(view.phase(name, record), Phase::Ready | Phase::NotReady) => {
                if object.pod_cidrs.is_empty() {
                    (
                        "its Node has no pod range",
                        "the cluster's pod range may be used up: see `khactl logs kube-controller-manager`",
                    )
                } else if object
                    .pod_cidrs
                    .iter()
                    .all(|range| record.pod_cidrs.contains(range))
                {
                    continue;
                } else {
                    (
                        "its Node has other pod ranges than those recorded",
                        "if this persists, the ranges are invalid or taken: drain and delete the Node, then reboot the host",
                    )
                }
            }
            _ => continue,
        };
        let text = format!("the built-in network does not reach its Pods: {cause}");
        found.push(
            Problem::new(codes::NODE_STATUS_UNREACHED, text)
                .on(name)
                .with_advice(advice),
        );
    }
    found
}
