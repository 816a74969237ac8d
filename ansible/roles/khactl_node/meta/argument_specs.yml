---
argument_specs:
  main:
    short_description: Makes the hosts of a play Kubernetes nodes
    description:
      - Installs containerd, the kubelet and kubeadm, and runs kubeadm join with a worker token that is revoked afterwards.
        Hosts of the group khactl_hosts get the control-plane taint and label. A repeated run changes nothing.
    options: &options
      khactl_kubernetes_version:
        type: str
        default: ""
        description: The version of the kubelet and kubeadm. A node that has joined keeps its binaries until the playbook upgrade_nodes runs.
      khactl_address:
        type: str
        description: The node's IP address. Defaults to ansible_host.
      khactl_host_name:
        type: str
        description: The Node's name. Defaults to the host's name in the inventory.
      khactl_token_ttl:
        type: str
        default: 10m
        description: The lifetime of the worker token, should the run be killed before it revokes the token.
      khactl_timeout_seconds:
        type: int
        default: 300
        description: The time limit for kubeadm join, and for each step of a node upgrade, such as the drain.
      khactl_node_source:
        type: str
        default: ""
        description: A directory on the control node that contains kubelet, kubeadm and, for control-plane nodes, kubectl. If empty, hosts download them.
      khactl_node_mirror:
        type: str
        default: https://dl.k8s.io
        description: The site to download them from, with upstream's paths. Each file is verified against its published SHA-256 checksum.
      khactl_node_packages:
        type: list
        elements: str
        default: [containerd, runc, containernetworking-plugins, iptables, conntrack]
        description: The packages of the container runtime; the default has Debian's names. Use an empty list if the hosts already have a runtime.
      khactl_node_configure_runtime:
        type: bool
        default: true
        description: Whether to write /etc/containerd/config.toml and start containerd. The previous file is kept as a backup.
      khactl_node_sandbox_image:
        type: str
        default: registry.k8s.io/pause:3.10
        description: The pause image in containerd's configuration.
      khactl_node_kernel_modules:
        type: list
        elements: str
        default: [overlay, br_netfilter]
        description: The kernel modules to load now and at every boot.
      khactl_node_second_address:
        type: str
        default: ""
        description: In a dual-stack cluster, the node's own address in the other IP family than khactl_address.
      khactl_node_kubelet_args:
        type: list
        elements: str
        default: []
        description: Additional kubelet flags, such as --node-labels=zone=a.
      khactl_node_ignore_preflight_errors:
        type: list
        elements: str
        default: []
        description: The kubeadm preflight checks whose failure is only a warning.
      khactl_node_drain:
        type: bool
        default: true
        description: Whether the playbook upgrade_nodes cordons and drains each node. Kubernetes requires a drain for a new minor version.
      khactl_node_drain_args:
        type: list
        elements: str
        default: []
        description: Flags for kubectl drain in addition to --ignore-daemonsets, such as --delete-emptydir-data.

  upgrade_check:
    short_description: Refuses a node upgrade that the cluster or a node is not ready for
    options: *options
