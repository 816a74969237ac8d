//! The codes of the tools that extend a node.

sections! {
    "KHA484x: runtime handlers and network plug-ins",
    "`khactl status` reports these codes for the [tools that extend a node](operating/integrations.md)." {
        NODE_HOST_DROP_IN_BROKEN = "KHA4840",
            "A file in `/etc/containerd/conf.d` is unreadable or invalid, or containerd fails with it. containerd runs without that file.",
            "Correct or remove the file. khanode tries it again when it changes.";
        NODE_HOST_RUNTIME_UNAVAILABLE = "KHA4841",
            "`spec.nodes.containerd` needs a program or SELinux, and the node lacks it. A rollout \
             stops at that node.",
            "Install it on the node, or correct `spec.nodes.containerd`.";
        NODE_HOST_CNI_FILE_FOREIGN = "KHA4842",
            "The first file in `/etc/cni/net.d` does not belong to the built-in network. khanode \
             ignores it, but a chained plug-in would attach to it.",
            "Remove the file on the node if an earlier installation has left it.";
        NODE_HOST_POD_OUTSIDE_RANGE = "KHA4843",
            "Advisory: the network plug-in has given a Pod an address outside \
             `spec.network.podCidr`. Such addresses can collide with other networks, and \
             kube-proxy treats their traffic as external.",
            "Give the network plug-in [the spec's range](operating/integrations.md#networkpolicy), \
             and recreate the Pods.";
        NODE_HOST_DROP_INS_UNUSED = "KHA4844",
            "Advisory: `/etc/containerd/conf.d` has files that containerd does not use, because \
             `spec.nodes.containerd.standardPaths` is unset.",
            "Check the files, and set `spec.nodes.containerd.standardPaths` to `true`, or to \
             `false` to keep ignoring them. Either drains each node once.";
        NODE_HOST_DROP_INS_PRESENT = "KHA4845",
            "Preflight warning: containerd will use the files that are already in `/etc/containerd/conf.d`.",
            "Remove those that an earlier installation has left.";
    }
}
