//! The codes of drains, reboots, host maintenance and node rollouts.

sections! {
    "KHA44xx: drains, reboots and node rollouts",
    "" {
        DRAIN_BLOCKED = "KHA4401",
            "A host's Pods cannot be evicted, usually because of a disruption budget. The host stays in maintenance.",
            "Make room for the Pod on another node, or change its budget. `khactl maintenance end HOST` cancels the drain.";
        REBOOT_UNSAFE = "KHA4402",
            "The reboot would endanger a quorum or the API, a host cannot be rebooted, or another operation is running.",
            "Fix the cause in the message, or name other hosts.";
        REBOOT_NO_HOSTS = "KHA4403",
            "The request selects no host, or both named hosts and all hosts.",
            "Name the hosts, or pass `--all`.";
        HOST_MAINTENANCE_ENDED = "KHA4404",
            "The host's maintenance was ended while a command was draining it.",
            "`khactl events` shows who ended it. Run the command again to drain the host.";
        NODE_ROLLOUT_ABORTED = "KHA4405",
            "A node rollout was aborted, so some nodes do not run the spec's bundle or kubelet configuration.",
            "Change the spec back, or continue with `khactl upgrade apply` and the bundle that the control plane already runs.";
        NODE_ROLLOUT_REVERTED = "KHA4406",
            "A node reports another bundle or kubelet configuration than the one that it was updated to. No rollout begins for it.",
            "Find out what changed the node. `khactl maintenance begin HOST` and `khactl maintenance end HOST` let it be updated again.";
    }
}
