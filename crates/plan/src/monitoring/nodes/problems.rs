//! The problems of nodes. Their number does not grow with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use khactl_errors::{codes, counted};
use khactl_model::nodes::NodeReport;
use khactl_model::spec::{NodesSpec, PodNetwork};
use khactl_model::state::Held;
use khactl_model::status::states;
use khactl_model::status::{ClusterStatus, Problem};

use super::{NodesView, PATH_CODES, Paths, Phase, field};
use crate::nodes::has_kubelet;
use crate::version;

const PER_CODE_MAX: usize = 10;
const EXPIRY_MS: i64 = 30 * 86_400_000;
/// A join or a reboot does not explain these problems, so they are shown meanwhile.
const NEVER_TRANSIENT: &[&str] = &[
    codes::REBOOT_COMMAND_FAILED,
    codes::NODE_HOST_SWAP,
    codes::NODE_HOST_CGROUPS,
    codes::NODE_HOST_MODULE,
];

static NODE_CODES: LazyLock<BTreeSet<&'static str>> = LazyLock::new(|| {
    let prefixes = [
        "NODE_BUNDLE_",
        "NODE_HOST_",
        "NODE_SERVICE_",
        "NODE_STATUS_",
        "OVERLAY_",
    ];
    codes::entries()
        .filter(|entry| {
            prefixes
                .iter()
                .any(|prefix| entry.name.starts_with(*prefix))
        })
        .map(|entry| entry.code)
        // Members without a kubelet report these too.
        .chain([
            codes::SERVICE_RANGE_OVERLAPS,
            codes::NAME_SERVER_IN_CLUSTER_RANGE,
            codes::CANNOT_CLOSE_SOCKETS,
            codes::REBOOT_COMMAND_FAILED,
        ])
        .collect()
});

pub(in crate::monitoring) fn is_node_code(code: &str) -> bool {
    NODE_CODES.contains(code)
}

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
        if self.lacks_objects && problem.code == codes::NODE_STATUS_UNREACHED {
            return false;
        }
        let is_unprobed = |name: &String| self.unprobed.contains(name);
        if PATH_CODES.contains(&problem.code.as_str())
            && (is_unprobed(&problem.host) || is_unprobed(&problem.subject))
        {
            return false;
        }
        !(is_node_code(&problem.code) && self.hidden_hosts.contains(&problem.host))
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
        found.push(problem(
            codes::NODE_STATUS_NO_BUNDLE,
            "",
            format!("the leader lacks the node bundle {}, so no node can join or be updated", spec.bundle),
            "it fetches the bundle from any member that has it; if none does, run `khactl bundle import` on a member",
        ));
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
            let lasting = problems.filter(|own| NEVER_TRANSIENT.contains(&own.code.as_str()));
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
            let advice = format!(
                "check that {} is up and reaches the members on port 9443, and run `systemctl status khanode` there. If the host is \
                 permanently lost, run `khactl remove {name}`",
                record.address
            );
            found.push(problem(
                codes::NODE_STATUS_SILENT,
                name,
                "its node agent is not reporting",
                advice,
            ));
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
        let advice =
            "look for a common cause; `khactl node list` and `kubectl get nodes` show every node";
        status.problems.push(problem(
            &code,
            "",
            format!("nodes have {more} with this code"),
            advice,
        ));
    }
    Coverage {
        hidden_hosts,
        lacks_objects,
        unprobed: paths.unknown.into_iter().map(str::to_owned).collect(),
    }
}

fn problem(code: &str, host: &str, text: impl Into<String>, advice: impl Into<String>) -> Problem {
    Problem {
        code: code.to_owned(),
        host: host.to_owned(),
        subject: String::new(),
        text: text.into(),
        advice: advice.into(),
    }
}

fn held_kubelet(name: &str) -> Problem {
    problem(
        codes::NODE_STATUS_KUBELET_HELD,
        name,
        "its kubelet is held after a restore or a recovery, because a StatefulSet's Pod on its disk may have a successor on another \
         node. Meanwhile, Kubernetes evicts no Pods from lost nodes",
        format!(
            "it starts once every other node has reported no successor, or is fenced or removed. That takes up to a minute; \
             otherwise {} names the nodes and the commands",
            codes::NODE_FENCE_AWAITS_RESTORE
        ),
    )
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
        found.push(problem(
            codes::NODE_STATUS_CERTIFICATE,
            name,
            format!("a certificate of the node {when}"),
            "check its clock, and see `journalctl -u khanode` there for why the renewal fails",
        ));
    }
    let own = env!("CARGO_PKG_VERSION");
    if is_too_old(&report.version, own) {
        found.push(problem(
            codes::NODE_STATUS_AGENT_TOO_OLD,
            name,
            format!(
                "its node agent runs {}, more than one release behind the leader's {own}",
                field(&report.version)
            ),
            "upgrade the khactl package there",
        ));
    }
    found
}

fn ignores_network(spec: &NodesSpec, name: &str, report: &NodeReport) -> Option<Problem> {
    let blocks = spec.block_external == Some(true) && spec.network == PodNetwork::Builtin;
    (blocks && !report.blocks_external).then(|| {
        problem(
            codes::OVERLAY_FIELD_IGNORED,
            name,
            format!(
                "its node agent runs {}, which ignores spec.nodes.blockExternal, so other \
                 machines can reach every Pod through it",
                field(&report.version)
            ),
            "upgrade the khactl package there",
        )
    })
}

/// A node may use only the codes of nodes: decisions about etcd's data depend on others, and each code is a metric series.
pub(super) fn reported(name: &str, own: &Problem) -> Problem {
    let printable = |text: &str| text.replace(char::is_control, " ");
    let (code, subject) = if is_node_code(&own.code) {
        (own.code.as_str(), own.subject.clone())
    } else {
        (
            codes::NODE_STATUS_AGENT_PROBLEM,
            format!("{} {}", own.code, own.subject),
        )
    };
    Problem {
        subject: printable(subject.trim()),
        ..problem(code, name, printable(&own.text), printable(&own.advice))
    }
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
    problem(codes::NODE_STATUS_NOT_READY, name, text, advice)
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
        found.push(problem(codes::NODE_STATUS_UNREACHED, name, text, advice));
    }
    found
}
