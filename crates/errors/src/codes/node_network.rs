//! The codes of the built-in pod network.

sections! {
    "KHA43xx: pod network",
    "These codes appear in a node's preflight checks and in `khactl status`. khanode retries failed actions automatically." {
        OVERLAY_RANGE_OVERLAPS = "KHA4301",
            "A route or network of the host overlaps the pod range, or the overlay addresses `198.19.240.0/20` or `fd6b:6861::/116`.",
            "Remove the route or its interface, which an earlier network plug-in may have left. For a new cluster, you can choose \
             another `network.podCidr`.";
        OVERLAY_PORT_TAKEN = "KHA4302",
            "Port 8472/udp is in use, usually by another overlay network.",
            "Find its user with `ip -d link show type vxlan` and `ss -ulpn`, and remove it.";
        OVERLAY_TOOL_MISSING = "KHA4303",
            "`nft` or `iptables` is not installed.",
            "Install the packages nftables and iptables.";
        OVERLAY_SETUP_FAILED = "KHA4304",
            "khanode cannot set up a device, route, sysctl or rule of the pod network. The host may not reach Pods on other nodes.",
            "Fix the reported cause. If the host's address has changed, restore it, or join the node again with a new token.";
        OVERLAY_HOST_SETTING_FAILED = "KHA4305",
            "khanode cannot configure firewalld, iptables or NetworkManager, which may then interfere with Pod traffic.",
            "Fix the reported cause. [Nodes](nodes.md) lists the settings.";
        OVERLAY_FAMILIES_DIFFER = "KHA4306",
            "The recorded addresses of two hosts are of different IP families, so no tunnel connects their Pods.",
            "Give all hosts an `advertiseAddress` of the same family, and join the changed nodes again.";
    }
}
