//! Compares the cluster's ranges with this host's networks and name servers. khanode compares the built-in network's range with the
//! routes, unless it does not answer.

use khactl_model::spec::{Mode, PodNetwork, ValidSpec};
use khactl_model::status::Problem;
use khactl_overlay::overlaps;
use khactl_proto::v1::{Finding, finding::Level};

use super::Arrival;

const CHECK: &str = "ranges";

pub fn problems(spec: &ValidSpec) -> Vec<Problem> {
    if spec.control_plane.mode != Mode::Managed {
        return Vec::new();
    }
    let [pods, services] = [spec.effective_pod_cidr(), spec.effective_service_cidr()]
        .map(|cidrs| cidrs.ranges().collect::<Vec<_>>());
    overlaps::with_cluster(&pods, &services).unwrap_or_default()
}

/// An existing cluster cannot change its ranges, so it refuses only a future node that would resolve no name.
pub(super) fn findings(spec: &ValidSpec, arrival: Arrival, lacks_khanode: bool) -> Vec<Finding> {
    let problems = problems(spec);
    let blocks = arrival == Arrival::Creates
        || (spec.nodes.is_some() && overlaps::hide_every_name_server(&problems));
    let describe = |problem: Problem, blocks: bool| Finding {
        level: if blocks {
            Level::Blocking
        } else {
            Level::Warning
        }
        .into(),
        ..super::blocking(CHECK, &problem.code, problem.text, &problem.advice)
    };
    let mut findings: Vec<Finding> = (problems.into_iter())
        .map(|it| describe(it, blocks))
        .collect();
    // Without the built-in network, a route in the pod range may be part of the operator's own pod network, so it only warns.
    let is_builtin =
        (spec.nodes.as_ref()).is_some_and(|nodes| nodes.network == PodNetwork::Builtin);
    if arrival == Arrival::Creates && spec.control_plane.mode == Mode::Managed {
        let pods: Vec<_> = spec.effective_pod_cidr().ranges().collect();
        let routes = match (is_builtin, lacks_khanode) {
            (false, _) => overlaps::with_pod_ranges(pods),
            (true, true) => overlaps::with_pod_network(&pods),
            (true, false) => Ok(Vec::new()),
        };
        findings.extend((routes.into_iter().flatten()).map(|it| describe(it, is_builtin)));
    }
    findings
}
