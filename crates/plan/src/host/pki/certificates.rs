//! This host's certificates. They are issued when missing, and renewed at two thirds of their lifetime or when their names or CA are
//! outdated.

use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::facts::CertificateFact;
use khactl_model::spec::ValidSpec;
use khactl_model::state::ClusterState;
use khactl_model::status::Problem;

use super::{exists_with, names};
use crate::digest::sha256_hex;
use crate::effect::Effect;
use crate::host::cx::{Cx, Paths};

/// A certificate is valid from this long before it is signed.
const BACKDATED_S: i64 = 300;
/// Hosts renew 1/400 of the lifetime apart, about 22 hours for one year, so that a faulty renewal does not hit all of them at once.
const STAGGER_PARTS: i64 = 400;
/// `khactl_pki` backdates CAs by this much from the cluster's creation. That covers a first host whose clock was ahead when it created
/// the CAs and its own certificates.
const CA_BACKDATE_S: i64 = 48 * 3_600;
/// The number of distinct renewal offsets. A cluster has at most nine hosts.
const STAGGER_HOSTS: i64 = 9;

/// The files of a certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// `khactl_pki::CertKind`'s name.
    pub leaf: &'static str,
    /// The certificate, 0644.
    pub cert: String,
    /// The key, 0600.
    pub key: String,
    /// The user who owns both; `None`: root.
    pub owner: Option<&'static str>,
}

pub(super) struct CertificatePlan {
    /// Missing or expired certificates, which keep components from starting.
    pub(super) missing: Vec<Effect>,
    /// Renewals, which do not block components.
    pub(super) renewals: Vec<Effect>,
    /// When the next one is due.
    pub(super) wake: Option<u64>,
    pub(super) problems: Vec<Problem>,
}

/// The certificates that a host needs.
pub(super) fn required(spec: &ValidSpec, paths: &Paths, serves_api: bool) -> Vec<CertificateFiles> {
    let files = |leaf, directory: &str, file: &str, owner| {
        let directory = paths.pki(directory);
        CertificateFiles {
            leaf,
            cert: format!("{directory}/{file}.crt"),
            key: format!("{directory}/{file}.key"),
            owner,
        }
    };
    let of = |name: ComponentName, leaf| files(leaf, name.as_str(), leaf, name.user());
    let etcd = ComponentName::Etcd.user();
    let mut required = vec![
        files("etcd-server", "etcd", "server", etcd),
        files("etcd-peer", "etcd", "peer", etcd),
        files("etcd-client", "khad", "etcd-client", None),
    ];
    if serves_api {
        required.extend([
            of(ComponentName::KubeApiserver, "apiserver"),
            of(ComponentName::KubeApiserver, "apiserver-etcd-client"),
            of(ComponentName::KubeApiserver, "apiserver-kubelet-client"),
            of(ComponentName::KubeApiserver, "front-proxy-client"),
            of(ComponentName::KubeControllerManager, "controller-manager"),
            of(ComponentName::KubeScheduler, "scheduler"),
            files("admin", "khad", "admin", None),
        ]);
    }
    if serves_api && spec.security.has_controller_certificates() {
        let serving =
            |name: ComponentName, leaf| files(leaf, name.as_str(), "serving", name.user());
        required.extend([
            serving(
                ComponentName::KubeControllerManager,
                "controller-manager-serving",
            ),
            serving(ComponentName::KubeScheduler, "scheduler-serving"),
        ]);
    }
    required
}

pub(super) fn plan(cx: &Cx<'_>, required: &[CertificateFiles]) -> CertificatePlan {
    let mut plan = CertificatePlan {
        missing: Vec::new(),
        renewals: Vec::new(),
        wake: None,
        problems: Vec::new(),
    };
    for files in required {
        let issue = Effect::IssueCertificate {
            leaf: files.leaf,
            cert: files.cert.clone(),
            key: files.key.clone(),
            owner: files.owner,
        };
        let Some(fact) = present(cx, files) else {
            plan.missing.push(issue);
            continue;
        };
        if cx.wall_s >= fact.not_after_s {
            plan.missing.push(issue);
            plan.problems.push(expired(cx, files));
            continue;
        }
        let due_s = renewal_s(fact.not_before_s, fact.not_after_s, cx.host.id);
        // Renew a certificate that is not valid yet: it may have been signed while a clock was ahead. But if this clock shows a time
        // before the cluster existed, renewing would replace good certificates with invalid ones.
        let begun_s = cx
            .state
            .cluster
            .as_ref()
            .map_or(0, |cluster| cluster.created_at_ms / 1000 - CA_BACKDATE_S);
        let early = (begun_s..fact.not_before_s).contains(&cx.wall_s);
        if early
            || cx.wall_s >= due_s
            || is_superseded(cx.state, &fact.authority, fact.not_before_s, cx.wall_s)
            || (files.leaf == "apiserver" && names::are_outdated(cx, fact))
        {
            plan.renewals.push(issue);
        } else {
            let left_ms = u64::try_from(due_s - cx.wall_s).unwrap_or(0) * 1000;
            let wake = cx.now_ms.saturating_add(left_ms);
            plan.wake = Some(plan.wake.map_or(wake, |other| other.min(wake)));
        }
    }
    plan
}

/// The existing certificate, if it is usable. One with the wrong mode or owner, or for a previous address, counts as missing and gets a
/// new key.
fn present<'a>(cx: &Cx<'a>, files: &CertificateFiles) -> Option<&'a CertificateFact> {
    let protected = exists_with(cx, &files.key, 0o600, files.owner)
        && exists_with(cx, &files.cert, 0o644, files.owner);
    cx.facts
        .leaves
        .get(files.leaf)
        .filter(|fact| protected && !names::lacks_host_address(cx, files.leaf, fact))
}

/// When a host renews a certificate: at two thirds of its lifetime, plus a per-host offset. All times are seconds since the Unix epoch.
pub fn renewal_s(not_before_s: i64, not_after_s: i64, host_id: u64) -> i64 {
    let life_s = not_after_s.saturating_sub(not_before_s).max(0);
    let slot = i64::try_from(host_id % STAGGER_HOSTS.unsigned_abs()).unwrap_or(0);
    let due_s = life_s / 3 * 2 + life_s / STAGGER_PARTS * slot;
    // Shortly before its CA expires, a certificate would otherwise be due as soon as it is signed.
    not_before_s + due_s.max(life_s.min(BACKDATED_S * 2))
}

fn expired(cx: &Cx<'_>, files: &CertificateFiles) -> Problem {
    let name = &cx.host.name;
    let text = format!(
        "the certificate {} of {name} has expired: {}",
        files.leaf, files.cert
    );
    Problem::new(codes::CERTIFICATE_EXPIRED, text)
        .on(name)
        .about(files.leaf)
}

/// Whether a certificate has to be renewed because its CA is no longer the active one, or because an operator has asked for it.
/// `ca` is the digest of the CA's certificate.
pub fn is_superseded(state: &ClusterState, ca: &str, not_before_s: i64, now_s: i64) -> bool {
    let mut active = state.authorities.values();
    let replaced =
        !ca.is_empty() && !active.any(|active| sha256_hex(active.certificate_pem.as_bytes()) == ca);
    let asked_s = state.keys.renew_before_ms / 1000;
    // A request from a clock that was ahead would supersede every new certificate.
    replaced
        || ((1..now_s + BACKDATED_S).contains(&asked_s) && not_before_s + BACKDATED_S < asked_s)
}
