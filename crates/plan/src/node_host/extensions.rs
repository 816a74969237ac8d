//! What other tools add to a node: containerd's drop-ins and runtime handlers, and network plug-ins.

mod trial;

use std::net::IpAddr;

use khactl_errors::codes;
use khactl_model::facts::Problem;

use super::Cx;
pub(super) use trial::Trial;

#[derive(Debug, Clone, Default)]
pub struct Extensions {
    /// Empty without `standardPaths`.
    pub drop_ins: Vec<DropIn>,
    /// The first drop-in, if the spec does not say whether to use them.
    pub unused_drop_in: Option<String>,
    /// What `spec.nodes.containerd` needs and the host lacks.
    pub lacking: Vec<String>,
    /// A CNI configuration of another network that precedes that of the built-in one.
    pub foreign_cni_file: Option<String>,
    /// The built-in network is still in the standard directory, although `standardPaths` is off.
    pub has_unused_cni_list: bool,
    /// The lowest address of a running sandbox that is outside the cluster's pod ranges.
    pub outside_address: Option<IpAddr>,
}

/// A file in `/etc/containerd/conf.d`.
#[derive(Debug, Clone, Default)]
pub struct DropIn {
    pub path: String,
    /// Of the path, the contents and the node's configuration, so that a change of any of them ends a rejection.
    pub digest: String,
    /// Seconds since the Unix epoch.
    pub modified_s: i64,
    /// Why khanode cannot merge it, as the rest of a sentence.
    pub fault: Option<String>,
    /// It is part of the configuration that containerd should run with.
    pub applied: bool,
}

impl Extensions {
    pub(super) fn applies_drop_ins(&self) -> bool {
        self.drop_ins.iter().any(|file| file.applied)
    }

    /// Whether the node cannot run a configuration as it is meant, so that a rollout must not continue with the next node.
    pub(super) fn is_incomplete(&self) -> bool {
        let is_left_out = |file: &DropIn| !file.applied && file.fault.is_none();
        !self.lacking.is_empty() || self.drop_ins.iter().any(is_left_out)
    }
}

pub(super) fn problems(cx: &Cx<'_>) -> Vec<Problem> {
    let found = &cx.facts.extensions;
    let broken = found.drop_ins.iter().filter_map(|file| {
        let rejected = cx.history.drop_ins.has_rejected(&file.digest);
        let fault = file.fault.as_deref();
        let fault = fault.or(rejected.then_some("makes containerd fail"))?;
        let advice = if rejected {
            "run `khactl logs containerd` on the node, and correct or remove the file"
        } else {
            "correct or remove the file on the node"
        };
        let text = format!("containerd runs without {}, which {fault}", file.path);
        let code = codes::NODE_HOST_DROP_IN_BROKEN;
        Some(
            Problem::new(code, text)
                .about(&file.path)
                .with_advice(advice),
        )
    });
    let lacking = (!found.lacking.is_empty()).then(|| {
        let text = format!("the node lacks {}", found.lacking.join(", "));
        Problem::new(codes::NODE_HOST_RUNTIME_UNAVAILABLE, text)
    });
    lacking.into_iter().chain(broken).collect()
}

pub(super) fn advisories(cx: &Cx<'_>) -> Vec<Problem> {
    let found = &cx.facts.extensions;
    let unused = found.unused_drop_in.as_ref().map(|path| {
        let text = format!("containerd does not use drop-ins, such as {path}");
        Problem::new(codes::NODE_HOST_DROP_INS_UNUSED, text)
    });
    let foreign = found.foreign_cni_file.as_ref().map(|path| {
        let text = format!(
            "{path} precedes the built-in network, so chained plug-ins would attach to the wrong \
             file"
        );
        Problem::new(codes::NODE_HOST_CNI_FILE_FOREIGN, text)
    });
    let outside = found.outside_address.map(|address| {
        let ranges = cx.desired.pod_cidrs.iter().map(ToString::to_string);
        let ranges = ranges.collect::<Vec<_>>().join(", ");
        let text =
            format!("a Pod has the address {address}, outside spec.network.podCidr ({ranges})");
        Problem::new(codes::NODE_HOST_POD_OUTSIDE_RANGE, text)
    });
    [unused, foreign, outside].into_iter().flatten().collect()
}
