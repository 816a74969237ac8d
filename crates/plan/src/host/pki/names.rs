//! Whether a serving certificate has the names that the spec and the host's address call for.

use khactl_model::facts::CertificateFact;
use khactl_model::spec::ClusterSpec;
use std::net::IpAddr;

use crate::host::cx::Cx;

/// Names that an API server's certificate has regardless of the spec.
const BUILT_IN: [&str; 6] = [
    "localhost",
    "127.0.0.1",
    "::1",
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
];

/// Whether a serving certificate was issued for a previous address of this host.
pub(super) fn lacks_host_address(cx: &Cx<'_>, leaf: &str, fact: &CertificateFact) -> bool {
    matches!(leaf, "apiserver" | "etcd-server" | "etcd-peer")
        && !has(&fact.sans, &cx.host.address.to_string())
}

/// Whether the API server's certificate lacks a name, or has one that was removed from the spec.
pub(super) fn are_outdated(cx: &Cx<'_>, fact: &CertificateFact) -> bool {
    let mut wanted = configured(cx.spec);
    wanted.extend(
        cx.spec
            .endpoint
            .iter()
            .map(|endpoint| endpoint.host.clone()),
    );
    wanted.extend([
        cx.host.name.clone(),
        cx.host.address.to_string(),
        cx.spec.kubernetes_service_address().to_string(),
    ]);
    if wanted.iter().any(|name| !has(&fact.sans, name)) {
        return true;
    }
    wanted.extend(BUILT_IN.map(str::to_owned));
    wanted.push(format!(
        "kubernetes.default.svc.{}",
        cx.spec.network.cluster_domain
    ));
    fact.sans
        .iter()
        .any(|san| !has(&wanted, san) && was_removed(cx, san))
}

/// Only a name from an earlier revision counts. Any other comes from a leader that is ahead of this host, and would come again.
fn was_removed(cx: &Cx<'_>, name: &str) -> bool {
    let revisions = |word: &'static str| {
        let newest_first = cx.state.specs.iter().rev();
        newest_first
            .filter(move |revision| revision.yaml.contains(word))
            .filter_map(|revision| revision.yaml.parsed())
    };
    // Certificates keep former endpoints.
    let was_endpoint = revisions("endpoint").any(|spec| {
        spec.endpoint
            .as_ref()
            .is_some_and(|endpoint| same(&endpoint.host, name))
    });
    !was_endpoint && revisions("").any(|spec| has(&configured(spec), name))
}

fn configured(spec: &ClusterSpec) -> Vec<String> {
    let vips = spec
        .vip
        .addresses
        .iter()
        .map(|vip| vip.address().to_string());
    vips.chain(spec.control_plane.api_server.extra_sans.iter().cloned())
        .collect()
}

fn has(names: &[String], wanted: &str) -> bool {
    names.iter().any(|name| same(name, wanted))
}

/// An address has many spellings, and DNS names ignore case.
fn same(one: &str, other: &str) -> bool {
    match (one.parse::<IpAddr>(), other.parse::<IpAddr>()) {
        (Ok(one), Ok(other)) => one == other,
        _ => one.eq_ignore_ascii_case(other),
    }
}
