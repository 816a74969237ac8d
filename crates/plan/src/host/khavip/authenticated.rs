//! Health checks of API servers that reject anonymous requests. The balancer's checks present a client certificate. Probes do
//! not, and count status 401 as an answer, so readiness also needs the balancer's verdict.

use khactl_model::component::ComponentName;
use khactl_model::facts::Facts;
use khactl_model::spec::ClusterSpec;

use crate::host::cx::Cx;

const DAY_S: i64 = 24 * 3_600;

/// The day of the checks' client certificate, if any API server may need one. During a rollout some have earlier arguments.
pub(super) fn identity_day(cx: &Cx<'_>) -> Option<i64> {
    let running = cx.state.specs.iter().filter(|spec| {
        cx.state
            .arguments
            .revisions()
            .any(|used| used == spec.revision)
    });
    let mut earlier = running.filter_map(|spec| spec.yaml.parsed());
    let needed = cx.spec.control_plane.may_reject_anonymous()
        || earlier.any(|spec| spec.control_plane.may_reject_anonymous());
    needed.then_some(cx.wall_s / DAY_S)
}

/// Marks such an API server as not ready until its host's balancer finds it healthy.
pub fn confirm_readiness(spec: &ClusterSpec, host_name: &str, facts: &mut Facts) {
    let mut backends = facts.vip.iter().flat_map(|vip| &vip.backends);
    let confirmed = !spec.control_plane.may_reject_anonymous()
        || backends.any(|(host, healthy)| *healthy && host == host_name);
    let probe = facts.probes.get_mut(&ComponentName::KubeApiserver);
    if let Some(probe) = probe.filter(|probe| probe.ready && !confirmed) {
        probe.ready = false;
        probe.detail = format!(
            "it fails the balancer's health check of {}",
            spec.balancer.health.path
        );
    }
}
