//! Every metric that khad serves. docs/reference/metrics.md is generated from this list. The values of each label are bounded by the
//! hosts of the cluster or by a list in the code.

/// The port of `/metrics`, `/healthz` and `/readyz`.
pub const PORT: u16 = 9440;

/// A metric family.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// With the prefix.
    pub name: &'static str,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// What it measures.
    pub help: &'static str,
}

impl Metric {
    /// All others are gauges.
    pub fn is_counter(self) -> bool {
        self.name.ends_with("_total")
    }
}

macro_rules! metrics {
    ($($constant:ident $name:literal [$($label:literal),*] $help:literal)*) => {
        $(
            #[doc = $help]
            pub const $constant: Metric = Metric { name: concat!("khactl_", $name), labels: &[$($label),*], help: $help };
        )*
        /// Every metric.
        pub const ALL: &[Metric] = &[$($constant),*];
    };
}

metrics! {
    BUILD_INFO "build_info" ["version"] "Always 1. The label is khad's version."
    MEMBER "member" [] "1 if khad runs as a member of a cluster. Otherwise only this metric, khactl_build_info and khactl_ready exist."
    READY "ready" [] "1 if /readyz succeeds: this host knows a leader and all its components are ready."
    HOST_INFO "host_info" ["cluster_name", "host"] "Always 1. The labels name the cluster and this host."
    FEATURE_LEVEL "feature_level" [] "The cluster's feature level."
    HOSTS "hosts" [] "The number of hosts in the cluster."
    HOST_DOWNTIME "host_planned_downtime" ["host"] "1 if the member is in maintenance, or reboots in its turn. Only the leader reports it."
    HOST_IMPAIRED "host_impaired" ["host", "cause"] "1 if the member is impaired by that cause: network, disk, cpu, api-server or clock. The leader reports this and the next six metrics. Without a leader, each host reports what it knows."
    HOST_DISK_WRITE "host_disk_write_seconds" ["host"] "The median time of the member's recent synchronous writes to the disk with etcd's data."
    HOST_CPU_DELAY "host_cpu_delay_seconds" ["host"] "The median delay of the timers of the member's agent."
    HOST_API_CHECK "host_api_check_seconds" ["host"] "The median time of a readiness check of the member's API server."
    HOST_GATEWAY "host_gateway_reachable" ["host"] "1 if the member's gateway, or an address of vip.track, answers. Absent if that is not measured."
    LINK_STATE "link_state" ["from", "to", "state"] "Always 1. The label is the link's current state: ok, down, mtu, blocked, lossy, slow or unknown."
    LINK_ROUND_TRIP "link_round_trip_seconds" ["from", "to"] "The median round-trip time of full-size packets. Absent without a recent answer."
    NODES "nodes" ["state"] "The nodes that khactl runs, by their state in khactl node list. Only the leader reports the node metrics."
    NODES_LOST "nodes_lost" [] "Nodes that answered earlier, and that no member reaches now."
    NODES_MASS_LOSS "nodes_mass_loss" [] "1 while so many nodes are unreachable that khactl takes no action."
    NODES_UP_TO_DATE "nodes_up_to_date" [] "Nodes that run the spec's bundle and configuration."
    NODES_REBOOT_REQUIRED "nodes_reboot_required" [] "Nodes whose operating system asks for a reboot."
    PROBLEMS "problems" ["code"] "Problems by code, except those of planned downtime. The leader reports those of the cluster. Without a leader, each host reports its own."
    PROBLEM_COUNT "problems_active" [] "The sum of khactl_problems, also when it is 0."
    RAFT_HAS_LEADER "raft_has_leader" [] "1 if this agent is in contact with a leader."
    RAFT_IS_LEADER "raft_is_leader" [] "1 if this agent leads a quorum."
    RAFT_TERM "raft_term" [] "The agents' Raft term."
    RAFT_APPLIED "raft_applied_index" [] "The last log entry that this agent has applied."
    RAFT_VOTERS "raft_voters" [] "The number of voting agents."
    PEER_UP "peer_up" ["peer"] "1 if this host has received lease traffic from the peer within 3 s."
    PEER_ROUND_TRIP "peer_round_trip_seconds" ["peer"] "The median round-trip time to the peer over the last one to two minutes."
    VIP_ADDRESSES "vip_addresses" [] "The number of VIPs in the spec."
    VIP_HELD "vip_held" [] "1 if this host holds the VIP."
    VIP_ACQUISITIONS "vip_acquisitions_total" [] "How often this host has acquired the VIP."
    VIP_RESET_PROBES "vip_reset_probes_total" [] "Probes sent to reset the connections of a previous holder."
    LEASE_EPOCH "lease_epoch" [] "The epoch of the lease membership."
    LEASE_DURATION "lease_duration_seconds" [] "The lease duration in the spec."
    LEASE_LATENESS "lease_lateness_seconds" [] "The worst wake-up delay of the lease thread over the last one to two minutes."
    LEASE_DATAGRAMS "lease_datagrams_total" ["result"] "Lease datagrams: sent, received, refused, replayed or unsent."
    CONNECTIONS "balancer_connections" [] "Open client connections."
    CONNECTIONS_LIMIT "balancer_connections_limit" [] "The limit of client connections."
    SERVICE_CONNECTIONS "service_connections" ["port"] "Open client connections to a Service's port at the VIP."
    SERVICE_CONNECTIONS_LIMIT "service_connections_limit" ["port"] "The limit of those connections."
    SERVICE_NODES_UP "service_nodes_up" ["port"] "The nodes behind a Service's port at the VIP that pass this host's health checks."
    BACKEND_UP "balancer_backend_up" ["backend"] "1 if the API server passes this host's health checks."
    BACKEND_DRAINING "balancer_backend_draining" ["backend"] "1 if the API server gets no new connections."
    BACKEND_OPEN "balancer_backend_open_connections" ["backend"] "Open connections to the API server."
    BACKEND_CONNECTIONS "balancer_backend_connections_total" ["backend"] "Connections made to the API server."
    BACKEND_FAILURES "balancer_backend_connect_failures_total" ["backend"] "Failed attempts to connect to the API server."
    BACKEND_BYTES "balancer_backend_bytes_total" ["backend", "direction"] "Bytes sent to and received from the API server."
    COMPONENT_READY "component_ready" ["component"] "1 if the component serves."
    COMPONENT_EXITS "component_exits_total" ["component"] "Unexpected exits of the component since the host booted."
    ETCD_HAS_LEADER "etcd_has_leader" [] "1 if this host's etcd member knows a leader."
    ETCD_IS_LEADER "etcd_is_leader" [] "1 if this host's etcd member is the leader."
    ETCD_SIZE "etcd_db_size_bytes" [] "The size of etcd's database file, which the quota limits."
    ETCD_USED "etcd_db_used_bytes" [] "The part of that file that a defragmentation keeps."
    ETCD_QUOTA "etcd_quota_bytes" [] "etcd's quota."
    ETCD_ALARM "etcd_alarm" ["alarm"] "1 if the alarm, NOSPACE or CORRUPT, is active."
    CERTIFICATE_EXPIRY "certificate_expiry_timestamp_seconds" ["certificate"] "When a certificate of this host or an active CA expires."
    OPERATIONS_RUNNING "operations_running" ["kind"] "Running operations of the cluster, including paused ones."
    OPERATIONS_PAUSED "operations_paused" [] "Paused operations of the cluster."
    OPERATION_START "operation_start_timestamp_seconds" ["kind"] "When the oldest running operation of that kind began."
    AUTOMATION_PAUSED "automation_paused" [] "1 while the automation is paused on this host."
    AUTOMATION_ACTIONS "automation_actions_total" ["action"] "Automatic actions whose events this host has recorded since khad started."
    BACKUP_ENABLED "backup_enabled" [] "1 if the cluster takes scheduled backups."
    BACKUP_CONTINUOUS "backup_continuous" [] "1 if changes are backed up continuously."
    BACKUP_LAST "backup_last_success_timestamp_seconds" [] "When the newest full backup of the cluster was taken."
    BACKUP_DUE "backup_due_timestamp_seconds" [] "When the next full backup is due."
    BACKUP_SHIPPED "backup_shipped_timestamp_seconds" [] "Up to when changes have reached a target. It advances on an idle cluster too."
    DRILL_LAST "drill_last_timestamp_seconds" [] "When the last backup drill began."
    DRILL_RESULT "drill_last_result" ["result"] "1 for the result of the last drill: passed, failed or skipped."
}
