//! The codes of `khactl check --failover` and `--watch`.

sections! {
    "KHA483x: testing failover",
    "See [Testing failover](operating/check.md#testing-failover)." {
        FAILOVER_CLUSTER_UNHEALTHY = "KHA4830",
            "The VIP was not moved, because the cluster has a problem, an operation is running or a member is in maintenance.",
            "Resolve what `khactl status` shows, and run the check again.";
        FAILOVER_WITHOUT_SUCCESSOR = "KHA4831",
            "No other member can hold the VIP.",
            "Join more control-plane hosts.";
        FAILOVER_KUBECONFIG_UNUSABLE = "KHA4832",
            "The kubeconfig cannot be read, has several clusters or users, or has no embedded CA, client certificate and key.",
            "Create one with `khactl kubeconfig` or `kubectl config view --minify --flatten`.";
        FAILOVER_API_UNUSABLE = "KHA4833",
            "This machine could not connect, write or watch even before a failover.",
            "Check the route, the firewalls, and the user's permissions for ConfigMaps in the namespace `default`. On a slow \
             network, raise `--request-timeout`.";
        FAILOVER_NOT_FOLLOWED = "KHA4834",
            "A member took the VIP, but this machine could not connect to it there. The VIP was moved back.",
            "Remove static ARP entries for the VIP. Let the switch or hypervisor accept gratuitous ARP and the VIP from every \
             member, and check the member's firewall. If a route or a provider's API moves the VIP, check that it does.";
        FAILOVER_OUTAGE_TOO_LONG = "KHA4835",
            "An outage was longer than `--max-outage`, or had not ended when the measurement stopped.",
            "Look for the cause in `khactl status` and `khactl events`.";
        FAILOVER_VIP_LEFT = "KHA4836",
            "The VIP left a member twice before the check had measured it there.",
            "`khactl events` shows why. If `vip.failback` is on, turn it off for the check.";
        FAILOVER_VIP_NOT_RETURNED = "KHA4837",
            "The check failed, and could not move the VIP back. Clients may be unable to reach it.",
            "On a member, run the `khactl vip transfer` command from the message.";
        FAILOVER_INTERRUPTED = "KHA4838",
            "A signal ended the check early. If the VIP had been moved, it was moved back.",
            "Run the check again.";
    }

    "KHA476x: clients after a failover",
    "See [Client failover](operating/client-failover.md)." {
        CANNOT_CLOSE_SOCKETS = "KHA4768",
            "Advisory: a host's kernel cannot close another program's connections. After a \
             failover, its API server and the programs in its network wait for their own timeouts, \
             up to 45 s.",
            "Use a kernel with `CONFIG_INET_DIAG_DESTROY`.",
            also_of_nodes: true;
    }
}
