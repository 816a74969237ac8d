//! The codes of the built-in pod network.

sections! {
    "KHA43xx: pod network",
    "These codes appear in a node's preflight checks and in `khactl status`. khanode retries failed actions automatically." {
        OVERLAY_RANGE_OVERLAPS = "KHA4301",
            "A route or network of the host overlaps the pod range, or the overlay addresses \
             `198.19.240.0/20` or `fd6b:6861::/116`.",
            "Remove each route or its interface, which an earlier network plug-in may have left. \
             For a new cluster, you can choose another `spec.network.podCidr`, or pass \
             `--pod-cidr` beside `--vip` to `khactl init`.";
        OVERLAY_PORT_TAKEN = "KHA4302",
            "Port 8472/udp, or `nodes.vxlanPort`, is in use, usually by another overlay network.",
            "Remove the other overlay network, or set `spec.nodes.vxlanPort`. \
             `ip -d link show type vxlan` and `ss -ulpn` show what uses the port.";
        OVERLAY_TOOL_MISSING = "KHA4303",
            "`nft` (from the package nftables) or `iptables` is not installed.",
            "Install the package PACKAGE.";
        OVERLAY_SETUP_FAILED = "KHA4304",
            "khanode cannot set up a device, route, sysctl or rule of the pod network. The host \
             may not reach Pods on other nodes.",
            "Fix the cause, and khanode tries again. If the host's address has changed, restore \
             it, or join the node again with a new token.";
        OVERLAY_HOST_SETTING_FAILED = "KHA4305",
            "khanode cannot configure firewalld, iptables or NetworkManager, which may then \
             interfere with Pod traffic.",
            "Fix the cause. [Nodes](getting-started/nodes.md) lists the settings that the pod \
             network needs.";
        OVERLAY_FAMILIES_DIFFER = "KHA4306",
            "The recorded addresses of two hosts are of different IP families, so no tunnel \
             connects their Pods.",
            "Give all hosts an `advertiseAddress` of the same IP family, and join the changed \
             nodes again.";
        OVERLAY_PORT_BLOCKED = "KHA4307",
            "Hosts answer each other's pings, but nothing passes the pod network between them. A \
             firewall probably drops 8472/udp.",
            "Allow 8472/udp in both directions between all hosts, in their firewalls and in any \
             security group. `khactl network` lists the paths. On VMware NSX, [use another \
             port](reference/ports.md#the-pod-networks-port).",
            known: Known::Paths;
        OVERLAY_HOST_UNREACHABLE = "KHA4308",
            "A host reports to the leader, but answers neither through the pod network nor a ping \
             at its recorded address. That address is wrong, or a firewall drops both.",
            "If other hosts cannot reach the address, set `advertiseAddress` in the node's \
             `/etc/khactl/khad.yaml`, and join it again with a new token. Otherwise allow 8472/udp \
             between all hosts.",
            known: Known::Paths;
        OVERLAY_PATH_MTU = "KHA4309",
            "The pod network carries small packets between two hosts, but loses those of the Pods' \
             MTU. Connections stall.",
            "Correct the MTU of the hosts' interfaces, or of the switch ports and tunnels between \
             them. Or set `spec.nodes.mtu` to the size in the message.",
            known: Known::Paths;
        OVERLAY_PROBE_FAILED = "KHA4310",
            "khanode cannot probe the pod network, so a fault of it may go unnoticed.",
            "Run khanode as root, without a sandbox. It needs `CAP_NET_RAW`, `CAP_SYS_ADMIN` and \
             packet sockets.";
        OVERLAY_FIELD_IGNORED = "KHA4311",
            "A node's agent is too old for `spec.nodes.blockExternal`, so other machines can reach \
             every Pod through it.",
            "Upgrade the khactl package on the node.";
        SERVICE_RANGE_OVERLAPS = "KHA4312",
            "A network or route of the host lies in the Service range. A Service can get an \
             address of that network, which Pods and nodes then cannot reach. `init` refuses this; \
             in an existing cluster, it is a warning and an advisory.",
            "For a new cluster, choose another `spec.network.serviceCidr`, or pass \
             `--service-cidr` beside `--vip` to `khactl init`. Otherwise renumber or remove that \
             network.",
            also_of_nodes: true;
        NAME_SERVER_IN_CLUSTER_RANGE = "KHA4313",
            "A name server of the host lies in the pod or Service range, so a node would lose its \
             way to it. `init` refuses this, and `join` does if the host has no other name server.",
            "For a new cluster, choose another range. Otherwise give the host a name server \
             outside both ranges.",
            also_of_nodes: true;
        OVERLAY_NOT_FORWARDED = "KHA4314",
            "A node reaches other hosts, but does not forward its Pods' packets. Its firewall \
             drops them, or forwarding is off on the interface of its default route.",
            "Let the host's firewall forward packets from and to `kha-pods` and `kha-vxlan`. \
             `nft list ruleset` and `iptables-legacy -S` show its rules, which khanode never \
             deletes.";
    }
}
