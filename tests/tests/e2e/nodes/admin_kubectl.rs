//! `khactl kubectl` with the bundle's kubectl.

use khactl_tests::Cluster;

pub(super) fn works_on_a_member_and_not_on_a_node(cluster: &Cluster, member: &str, node: &str) {
    let piped = r#"echo '{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "piped"}}' |
        KUBECONFIG=/nonexistent khactl kubectl -o name --cache-dir /run/khactl/cache create -f -"#;
    assert_eq!(cluster.sh(member, piped), "configmap/piped");
    let denied =
        "khactl kubectl --cache-dir /run/khactl/cache auth can-i get pods --as nobody || echo $?";
    assert_eq!(cluster.sh(member, denied), "no\n1");
    let help = cluster.sh(member, "khactl kubectl --help");
    assert!(help.starts_with("kubectl controls"), "{help}");
    cluster
        .khactl(node, &["kubectl", "get", "pods"])
        .refused_with("KHA4870");
}
