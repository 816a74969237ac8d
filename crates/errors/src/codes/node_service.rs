//! The codes with which khad refuses nodes.

sections! {
    "KHA41xx: admitting nodes",
    "" {
        NODE_SERVICE_DISABLED = "KHA4100",
            "The spec has no `nodes` section, so the cluster admits no nodes.",
            "[Add `spec.nodes`](getting-started/nodes.md), or use `--role worker` for a node that joins with kubeadm.";
        NODE_SERVICE_UNKNOWN_NODE = "KHA4101",
            "The cluster has no node with this name and key. The node was removed, or the cluster was restored from a backup that \
             is older than the node.",
            "Run `khactl join` on the node with a new token, or `khactl reset --force` if it was removed.";
        NODE_SERVICE_UNAVAILABLE = "KHA4102",
            "The member cannot serve nodes yet: there is no leader, it lacks the node bundle, it serves too many downloads, \
             or the Kubernetes API does not answer.",
            "Check `khactl status` on a member, then try again. Nodes that have joined keep running.";
        NODE_SERVICE_NO_LOCAL_AGENT = "KHA4103",
            "A member needs its node agent, but khanode does not answer on that host.",
            "Run `systemctl enable --now khanode` there, and see `journalctl -u khanode -e`.";
        NODE_SERVICE_OTHER_NETWORK = "KHA4104",
            "The built-in network was not enabled, because it would not reach the Nodes that the cluster already has.",
            "Set `spec.nodes.network: none` to keep their network plug-in, or drain and delete those Nodes first.";
        NODE_SERVICE_DUPLICATE = "KHA4105",
            "Two machines use one node's key, usually because a virtual machine was cloned after \
             its join.",
            "Run `khactl reset --force` on ADDRESS, and join it under another name.";
    }
}
