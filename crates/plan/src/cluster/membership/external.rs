//! Reports unhealthy API servers in external mode. They are not components of a host, so no host reports them. Plans no changes.

use khactl_errors::codes;
use khactl_model::spec::Mode;
use khactl_model::status::Problem;
use std::collections::BTreeMap;

use crate::cluster::cx::ClusterCx;

/// The API servers that do not pass the checks of one balancer or more.
pub(crate) fn problems(cx: &ClusterCx<'_>) -> Vec<Problem> {
    if cx.spec.control_plane.mode != Mode::External {
        return Vec::new();
    }
    let mut failing_on: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut balancers = 0;
    for host in cx.hosts() {
        let Some(vip) = cx.report(host.id).and_then(|report| report.vip.as_ref()) else {
            continue;
        };
        balancers += 1;
        for (backend, _) in vip.backends.iter().filter(|(_, healthy)| !healthy) {
            failing_on.entry(backend).or_default().push(&host.name);
        }
    }
    let health = &cx.spec.balancer.health;
    failing_on
        .into_iter()
        .map(|(backend, hosts)| {
            let text = format!(
                "the API server {} fails the health check of {}",
                shown(cx, backend),
                if hosts.len() == balancers {
                    "every host's balancer".to_owned()
                } else {
                    format!("the balancer of {}", hosts.join(", "))
                }
            );
            Problem::new(codes::BACKEND_UNHEALTHY, text)
                .about(shown(cx, backend))
                .fact("PATH", &health.path)
                .fact("SCHEME", health.scheme.name())
        })
        .collect()
}

/// A listed backend is known by its address, any other by its host.
fn shown(cx: &ClusterCx<'_>, backend: &str) -> String {
    match cx.state.hosts.get(backend) {
        Some(host) => format!("of {backend} ({})", host.address),
        None => format!("at {backend}"),
    }
}
