//! kube-apiserver's arguments by version. Nothing in them depends on how many hosts there are:
//! a host that joins must not restart the others' apiservers.

use khactl_model::component::ComponentName;
use khactl_model::spec::ClusterSpec;

use crate::host::cx::Cx;
use crate::host::flags::Flags;
use crate::spec::{implied_args, pod_security};

/// How long a stopping API server fails readiness before it closes connections: the default detection time of the balancers. It is not
/// derived from `balancer.health`, which applies to all hosts at once, because changing that would then restart every API server.
const SHUTDOWN_DELAY: &str = "1500ms";

/// On a planned stop, open watches are closed gradually within this time. Otherwise they keep the API server running until it is killed.
const WATCH_GRACE: &str = "3s";

/// Pairs of an operator's flag and a khactl flag that the API server rejects in combination with it.
const CONFLICTING_FLAGS: [(&str, &str); 3] = [
    ("authorization-config", "authorization-mode"),
    (
        "service-account-signing-endpoint",
        "service-account-key-file",
    ),
    (
        "service-account-signing-endpoint",
        "service-account-signing-key-file",
    ),
];

/// The arguments of this host's apiserver.
pub(crate) fn render(cx: &Cx<'_>) -> Vec<String> {
    let pki = cx.paths.pki("kube-apiserver");
    let spec = cx.spec;
    let api = &spec.control_plane.api_server;
    let address = cx.host.address.to_string();
    let issuer = format!(
        "https://kubernetes.default.svc.{}",
        spec.network.cluster_domain
    );
    let mut flags = Flags::default();
    flags
        .set("advertise-address", &address)
        // Never 0.0.0.0: the balancer has the same port on the VIP and on loopback.
        .set("bind-address", &address)
        .set("secure-port", api.port.to_string())
        .set("allow-privileged", "true")
        .set("authorization-mode", "Node,RBAC")
        .set("enable-admission-plugins", "NodeRestriction")
        .set("enable-bootstrap-token-auth", "true")
        .set("client-ca-file", format!("{pki}/kubernetes-ca.crt"))
        .set("tls-cert-file", format!("{pki}/apiserver.crt"))
        .set("tls-private-key-file", format!("{pki}/apiserver.key"))
        .set("etcd-servers", "https://127.0.0.1:2379")
        .set("etcd-cafile", format!("{pki}/etcd-ca.crt"))
        .set("etcd-certfile", format!("{pki}/apiserver-etcd-client.crt"))
        .set("etcd-keyfile", format!("{pki}/apiserver-etcd-client.key"))
        .set(
            "kubelet-client-certificate",
            format!("{pki}/apiserver-kubelet-client.crt"),
        )
        .set(
            "kubelet-client-key",
            format!("{pki}/apiserver-kubelet-client.key"),
        )
        .set(
            "kubelet-preferred-address-types",
            ClusterSpec::KUBELET_ADDRESS_TYPES,
        )
        .set(
            "proxy-client-cert-file",
            format!("{pki}/front-proxy-client.crt"),
        )
        .set(
            "proxy-client-key-file",
            format!("{pki}/front-proxy-client.key"),
        )
        .set("requestheader-allowed-names", "front-proxy-client")
        .set(
            "requestheader-client-ca-file",
            format!("{pki}/front-proxy-ca.crt"),
        )
        .set("requestheader-extra-headers-prefix", "X-Remote-Extra-")
        .set("requestheader-group-headers", "X-Remote-Group")
        .set("requestheader-username-headers", "X-Remote-User")
        .set("service-account-issuer", issuer)
        .set(
            "service-account-key-file",
            format!("{pki}/service-account.pub"),
        )
        .set(
            "service-account-signing-key-file",
            format!("{pki}/service-account.key"),
        )
        .set(
            "service-cluster-ip-range",
            spec.network.service_cidr.to_string(),
        )
        .set("shutdown-delay-duration", SHUTDOWN_DELAY);
    flags.kubernetes(cx, ComponentName::KubeApiserver);
    // Up to 1.23 the flag exists and accepts only 0; 1.24 removed it.
    if cx.kubernetes(ComponentName::KubeApiserver).minor < 24 {
        flags.set("insecure-port", "0");
    }
    // `shutdown-send-retry-after` also limits the stop, but tells clients to wait 5 s instead of
    // reconnecting at once, so it is only the fallback.
    match cx.kubernetes(ComponentName::KubeApiserver).minor {
        27.. => {
            flags.set("shutdown-watch-termination-grace-period", WATCH_GRACE);
        }
        23..27 => {
            flags.set("shutdown-send-retry-after", "true");
        }
        _ => {}
    }
    // Validation sees only the spec's version, and an older binary would not start with the file.
    if !spec.authentication.oidc.is_empty()
        && cx.kubernetes(ComponentName::KubeApiserver).minor >= 30
    {
        flags.set(
            "authentication-config",
            format!("{pki}/{}", crate::spec::oidc::FILE),
        );
    }
    crate::host::audit::add_flags(cx, &mut flags);
    if pod_security::enforces(spec) {
        flags.set(pod_security::FLAG, format!("{pki}/{}", pod_security::FILE));
    }
    for (theirs, ours) in CONFLICTING_FLAGS {
        if api.extra_args.contains_key(theirs) {
            flags.unset(ours);
        }
    }
    let mut extra_args = implied_args::of(spec, ComponentName::KubeApiserver);
    if spec.verifies_kubelets() {
        // During a rotation this file has both CAs, and each phase restarts the API server.
        let trusted = format!("{pki}/kubernetes-ca.crt");
        extra_args.set(ClusterSpec::KUBELET_CA, vec![trusted]);
    }
    if let Some(path) = crate::host::pki::read_keys::path(spec, cx.state, cx.paths) {
        extra_args.set(crate::spec::encryption::FLAG, vec![path]);
    }
    flags.over(&extra_args)
}
