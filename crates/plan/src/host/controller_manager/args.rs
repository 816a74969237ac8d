//! kube-controller-manager's arguments by version.

use khactl_model::component::ComponentName;

use crate::host::cx::Cx;
use crate::host::flags::Flags;
use crate::spec::implied_args;

/// The arguments of this host's controller-manager.
pub(crate) fn render(cx: &Cx<'_>) -> Vec<String> {
    let pki = cx.paths.pki("kube-controller-manager");
    let kubeconfig = cx.paths.kubeconfig(ComponentName::KubeControllerManager);
    let network = &cx.spec.network;
    let trusted =
        crate::host::pki::trusted_cas(cx.state, cx.paths, ComponentName::KubeControllerManager);
    let roots = crate::host::pki::root_cas(cx.state, cx.paths);
    let mut flags = Flags::default();
    flags
        .set("bind-address", "127.0.0.1")
        .set("kubeconfig", &kubeconfig)
        .set("authentication-kubeconfig", &kubeconfig)
        .set("authorization-kubeconfig", &kubeconfig)
        .set("client-ca-file", &trusted)
        .set(
            "requestheader-client-ca-file",
            format!("{pki}/front-proxy-ca.crt"),
        )
        .set("root-ca-file", roots.as_ref().unwrap_or(&trusted))
        .set(
            "cluster-signing-cert-file",
            format!("{pki}/kubernetes-ca.crt"),
        )
        .set(
            "cluster-signing-key-file",
            format!("{pki}/kubernetes-ca.key"),
        )
        .set(
            "service-account-private-key-file",
            format!("{pki}/service-account.key"),
        )
        .set("use-service-account-credentials", "true")
        .set("controllers", "*,bootstrapsigner,tokencleaner")
        .set("cluster-name", &cx.spec.name)
        .set("allocate-node-cidrs", "true")
        .set("cluster-cidr", network.pod_cidr.to_string())
        .set("service-cluster-ip-range", network.service_cidr.to_string())
        .set("leader-elect", "true");
    flags.leader_election(
        cx.spec
            .control_plane
            .leader_election(ComponentName::KubeControllerManager),
    );
    flags.kubernetes(cx, ComponentName::KubeControllerManager);
    // The insecure port went away in 1.24, and its flag with it.
    if cx.kubernetes(ComponentName::KubeControllerManager).minor < 24 {
        flags.set("port", "0");
    }
    flags.over(&implied_args::of(
        cx.spec,
        ComponentName::KubeControllerManager,
    ))
}
