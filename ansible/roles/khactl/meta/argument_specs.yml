---
argument_specs:
  main:
    short_description: Deploys a highly available control plane on the hosts of a play
    description:
      - Validates the inventory and every host before any change, installs khactl, bootstraps the cluster on the first host
        unless a host is already a member, joins the other hosts with short-lived tokens, and waits until
        all are ready. A repeated run changes nothing, and an interrupted run resumes.
    options:
      khactl_cluster_name:
        type: str
        required: true
        description: The cluster's name.
      khactl_vip_addresses:
        type: list
        elements: str
        default: []
        description: The virtual IP addresses (VIPs) with their prefix lengths, at most one per IP family. Required unless khactl_endpoint is set.
      khactl_vip_mode:
        type: str
        default: layer2
        choices: [layer2, routed]
        description: With routed, the hosts may be on different subnets, and the VIP on none of them.
      khactl_frr_neighbors:
        type: list
        elements: str
        default: []
        description: The addresses of this host's BGP routers, at least one for each IP family of the VIP. If empty, FRR is left alone.
      khactl_frr_asn:
        type: int
        default: 65000
        description: The host's AS number, which must differ from that of its routers.
      khactl_frr_router_id:
        type: str
        description: The BGP router ID, in IPv4 notation. Defaults to khactl_address.
      khactl_frr_bfd_interval_ms:
        type: int
        default: 100
        description: The time between BFD packets. A session fails after three are missed.
      khactl_endpoint:
        type: str
        default: ""
        description: The DNS name or address, with an optional port, that clients and nodes use for the API, such as that of a load balancer.
      khactl_control_plane_nodes:
        type: bool
        default: false
        description: Whether the control-plane hosts also join with kubeadm, as tainted nodes, so that the API servers reach Pods. Witnesses never do.
      khactl_kubernetes_version:
        type: str
        default: ""
        description: The Kubernetes version in the bundle. Required except in external mode.
      khactl_bundle:
        type: str
        description: The bundle's directory, the same on every host. Defaults to /var/lib/khactl/bundles/VERSION.
      khactl_bundle_source:
        type: str
        default: ""
        description:
          - The bundle on the control node, either an archive from khactl bundle create or a directory. It is copied to one host, and
            the others fetch it from there. If empty, the bundle is downloaded (khactl_etcd_version) or must already be on a host.
      khactl_bundle_digest:
        type: str
        default: ""
        description:
          - The digest that khactl bundle create printed, as 64 hexadecimal digits. Any other bundle is rejected. A bundle that is created on a host
            (khactl_etcd_version) is verified there before the cluster is bootstrapped.
      khactl_etcd_version:
        type: str
        default: ""
        description:
          - The etcd version, such as v3.6.18, for a bundle that one host creates from upstream releases. Only that host needs access to the Internet or
            a mirror. Ignored if khactl_bundle_source is set.
      khactl_bundle_mirror:
        type: str
        default: ""
        description: A mirror to use instead of the release sites, either a URL with upstream's paths or a directory on that host.
      khactl_bundle_proxy:
        type: str
        default: ""
        description: The proxy for the downloads, such as http://proxy.example.org:3128.
      khactl_nodes_enabled:
        type: bool
        default: false
        description:
          - Whether khactl runs the nodes. It adds CoreDNS, kube-proxy and spec.nodes, with schedulable control-plane hosts and the built-in
            network. Override them in khactl_spec.
      khactl_nodes_bundle:
        type: str
        description: The node bundle's directory on the control-plane hosts. Defaults to nodes-VERSION beside khactl_bundle.
      khactl_nodes_bundle_source:
        type: str
        default: ""
        description:
          - The node bundle on the control node, either an archive from khactl bundle create --nodes or a directory. If empty, one host downloads a
            missing bundle, using khactl_bundle_mirror and khactl_bundle_proxy.
      khactl_nodes_bundle_digest:
        type: str
        default: ""
        description: The node bundle's digest. Any other bundle is rejected.
      khactl_nodes_bundle_args:
        type: list
        elements: str
        default: []
        description: Additional arguments of khactl bundle create --nodes for that download, such as the containerd version.
      khactl_nodes_packages:
        type: list
        elements: str
        default: [iptables, kmod, nftables]
        description: The distribution's packages to install on a node that lacks iptables, modprobe or nft.
      khactl_nodes_registries:
        type: dict
        default: {}
        description:
          - spec.nodes.registries. caFile, certFile, keyFile and passwordFile are absolute paths on the control node, and are copied to the members.
            password may replace passwordFile.
      khactl_nodes_proxy:
        type: dict
        default: {}
        description: spec.nodes.proxy, with password or passwordFile as in khactl_nodes_registries. Bundle downloads use khactl_bundle_proxy.
      khactl_nodes_pools:
        type: dict
        default: {}
        description:
          - spec.nodes.pools. To install a pool's bundle at the path in its field bundle, add bundleSource (on the control node) or arch (to download
            it), and optionally bundleDigest.
      khactl_nodes_containerd:
        type: dict
        default: {}
        description: spec.nodes.containerd. Without standardPaths, a new cluster gets it and an existing one keeps its setting.
      khactl_nodes_kubelet:
        type: dict
        default: {}
        description: spec.nodes.kubelet, which has the extraArgs of the kubelets that khactl runs.
      khactl_metrics_server:
        type: bool
        description: Whether to run metrics-server. If unset, a new cluster with nodes gets it, and an existing one keeps its setting.
      khactl_local_storage:
        type: bool
        description: Whether to provide volumes on the nodes' disks. If unset, a new cluster with nodes does, and an existing one keeps its setting.
      khactl_network_policy:
        type: bool
        description: Whether the built-in network enforces NetworkPolicies. If unset, a new cluster does, and an existing one keeps its setting.
      khactl_fence_devices:
        type: dict
        default: {}
        description: The options of khactl-fence-agent for each node, by the node's name. Any entry turns on automatic fencing.
      khactl_fence_power_on:
        type: bool
        default: false
        description: Whether khactl-fence-agent powers a node on again after an automatic fence.
      khactl_nodes_fencing:
        type: dict
        default: {}
        description: Fields of spec.nodes.fencing, such as maxFenced, delay, shutdownGrace and startupGrace.
      khactl_fence_packages:
        type: list
        elements: str
        default: [fence-agents, ipmitool]
        description: The distribution's packages to install on a member that lacks a fence agent or ipmitool.
      khactl_package: &package
        type: str
        default: ""
        description:
          - The package on the control node, a .deb, an RPM or a tarball. Keep its original file name, which contains the version and architecture.
            If empty, khactl must already be installed or come from a repository (khactl_package_name). Cluster members
            keep their installed version; use the playbook khactl.cluster.upgrade_agent to upgrade them.
      khactl_package_name: &package_name
        type: str
        default: ""
        description: The package's name in the hosts' apt or dnf repositories. An upgrade requires a version, such as khactl=0.8.0.
      khactl_firewalld_zone:
        type: str
        default: ""
        description: The firewalld zone in which to allow the package's services, such as public. If empty, the firewall is not changed.
      khactl_address:
        type: str
        description: The IP address at which the other hosts reach this host. Defaults to ansible_host.
      khactl_host_name:
        type: str
        description: The host's name in the cluster. Defaults to its name in the inventory.
      khactl_role:
        type: str
        default: control-plane
        choices:
          - control-plane
          - witness
        description: The host's role. A witness votes but runs no API server; the first host cannot be a witness.
      khactl_security:
        type: dict
        default: {}
        description: The spec's security section, such as encryptSecrets and audit. If empty, the spec has no such section.
      khactl_spec:
        type: dict
        default: {}
        description: Additional spec fields, merged field by field over the values from the other variables.
      khactl_apply_config:
        type: bool
        default: true
        description: Whether to apply a spec that differs from the active one. Changes to immutable fields are rejected.
      khactl_confirm_spec:
        type: bool
        default: false
        description: >-
          Confirms a spec that removes or turns off a setting, or undoes a change that was made
          without the inventory. Pass it with -e for one run.
      khactl_skip_unconfirmed_spec:
        type: bool
        default: false
        description: >-
          Whether a run keeps the active spec and continues, instead of failing, if its own spec
          needs khactl_confirm_spec.
      khactl_found:
        type: bool
        default: true
        description: Whether to bootstrap a cluster if none of the hosts is a member.
      khactl_found_limited:
        type: bool
        default: false
        description:
          - Whether a run that excludes inventory hosts (--limit) may bootstrap a cluster. The excluded hosts may already form a cluster with the same
            VIP.
      khactl_token_ttl:
        type: str
        default: 10m
        description: The lifetime of each host's join token.
      khactl_timeout_seconds: &timeout_seconds
        type: int
        default: 300
        description: The time limit for each attempt at init or join, and for all hosts to be ready.
      khactl_turn_minutes: &turn_minutes
        type: int
        default: 30
        description:
          - The number of minutes after which another run's lock is considered stale. A run renews its lock between steps, so
            this value must exceed the duration of the longest step.

  # Playbooks call what follows by tasks_from. With .yml behind the name nothing would be checked. The first that a playbook calls has
  # what it needs later on too, so that a wrong value is told before anything is changed.
  version:
    short_description: Requires a target version for an agent upgrade
    options:
      khactl_package: *package
      khactl_package_name: *package_name
      khactl_timeout_seconds: *timeout_seconds
      khactl_turn_minutes: *turn_minutes
  node:
    short_description: Installs khactl on a node and joins it
    options:
      khactl_pool:
        type: str
        description: The node's pool, or an empty string for none. A node in another pool is moved. If unset, no node is moved.
      khactl_package: *package
      khactl_package_name: *package_name
      khactl_timeout_seconds: *timeout_seconds
  take_turn:
    short_description: Locks the hosts against concurrent runs
    options:
      khactl_turn_minutes: *turn_minutes
      khactl_keep_logs: &keep_logs
        type: bool
        default: false
        description: Whether to keep the components' logs on a host that is removed or reset.
  clean:
    short_description: Removes the files that khactl and this role created on a host
    options:
      khactl_keep_logs: *keep_logs
      khactl_delete_backups:
        type: bool
        default: false
        description: Whether a reset also deletes the built-in backup and its key file.
      khactl_ends:
        type: bool
        default: false
        description: Whether to clean the host even if a cluster may still depend on it.
