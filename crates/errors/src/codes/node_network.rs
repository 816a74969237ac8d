//! The codes of the built-in pod network.

sections! {
    "KHA43xx: pod network",
    "These codes appear in a node's preflight checks and in `khactl status`. khanode retries failed actions automatically." {
        OVERLAY_RANGE_OVERLAPS = "KHA4301",
            "A route or network of the host overlaps the pod range, or the overlay addresses `198.19.240.0/20` or `fd6b:6861::/116`.",
            "Remove the route or its interface, which an earlier network plug-in may have left. For a new cluster, you can choose \
             another `network.podCidr`.";
        OVERLAY_PORT_TAKEN = "KHA4302",
            "Port 8472/udp, or `nodes.vxlanPort`, is in use, usually by another overlay network.",
            "Find its user with `ip -d link show type vxlan` and `ss -ulpn`, and remove it.";
        OVERLAY_TOOL_MISSING = "KHA4303",
            "`nft` or `iptables` is not installed.",
            "Install the packages nftables and iptables.";
        OVERLAY_SETUP_FAILED = "KHA4304",
            "khanode cannot set up a device, route, sysctl or rule of the pod network. The host may not reach Pods on other nodes.",
            "Fix the reported cause. If the host's address has changed, restore it, or join the node again with a new token.";
        OVERLAY_HOST_SETTING_FAILED = "KHA4305",
            "khanode cannot configure firewalld, iptables or NetworkManager, which may then interfere with Pod traffic.",
            "Fix the reported cause. [Nodes](getting-started/nodes.md) lists the settings.";
        OVERLAY_FAMILIES_DIFFER = "KHA4306",
            "The recorded addresses of two hosts are of different IP families, so no tunnel connects their Pods.",
            "Give all hosts an `advertiseAddress` of the same family, and join the changed nodes again.";
        OVERLAY_PORT_BLOCKED = "KHA4307",
            "Hosts answer each other's pings, but nothing passes the pod network between them. A firewall probably drops 8472/udp.",
            "Allow 8472/udp in both directions between all hosts, in their firewalls and in any security group. `khactl network` \
             lists the paths. On VMware NSX, [use another port](reference/ports.md#the-pod-networks-port).";
        OVERLAY_HOST_UNREACHABLE = "KHA4308",
            "A host reports to the leader, but answers neither through the pod network nor a ping at its recorded address. That \
             address is wrong, or a firewall drops both.",
            "If other hosts cannot reach the address, set `advertiseAddress` in the node's `/etc/khactl/khad.yaml`, and join it again \
             with a new token. Otherwise allow 8472/udp between all hosts.";
        OVERLAY_PATH_MTU = "KHA4309",
            "The pod network carries small packets between two hosts, but loses those of the Pods' MTU. Connections stall.",
            "Correct the MTU of the hosts' interfaces, or of the switch ports and tunnels between them. Or set `spec.nodes.mtu` to the \
             size in the message.";
        OVERLAY_PROBE_FAILED = "KHA4310",
            "khanode cannot probe the pod network, so a fault of it may go unnoticed.",
            "Run khanode as root, with the capabilities `CAP_NET_RAW` and `CAP_SYS_ADMIN`, and access to packet sockets.";
        OVERLAY_FIELD_IGNORED = "KHA4311",
            "A node's agent is too old for `spec.nodes.blockExternal`, so other machines can reach \
             every Pod through it.",
            "Upgrade the khactl package on the node.";
        SERVICE_RANGE_OVERLAPS = "KHA4312",
            "A network or route of the host lies in the Service range. A Service can get an address of that network, which Pods and \
             nodes then cannot reach. `init` refuses this; in an existing cluster, it is a warning and an advisory.",
            "For a new cluster, choose another `network.serviceCidr`, or pass `--service-cidr`. Otherwise renumber or remove that network.";
        NAME_SERVER_IN_CLUSTER_RANGE = "KHA4313",
            "A name server of the host lies in the pod or Service range, so a node would lose its way to it. `init` refuses this, and \
             `join` does if the host has no other name server.",
            "For a new cluster, choose another range. Otherwise give the host a name server outside both ranges.";
        OVERLAY_NOT_FORWARDED = "KHA4314",
            "A node reaches other hosts, but does not forward its Pods' packets. Its firewall drops them, or forwarding is off on the \
             interface of its default route.",
            "Let the chains that the message names accept packets from and to `kha-pods` and `kha-vxlan`, or turn forwarding on for that \
             interface. khanode never deletes a rule of yours.";
    }
}
