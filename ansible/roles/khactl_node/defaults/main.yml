---
# meta/argument_specs.yml describes each variable. The first five are shared with the role khactl.
khactl_kubernetes_version: ""  # noqa: var-naming[no-role-prefix]
khactl_address: "{{ ansible_host | default(inventory_hostname) }}"  # noqa: var-naming[no-role-prefix]
khactl_host_name: "{{ inventory_hostname_short }}"  # noqa: var-naming[no-role-prefix]
khactl_token_ttl: 10m  # noqa: var-naming[no-role-prefix]
khactl_timeout_seconds: 300  # noqa: var-naming[no-role-prefix]
khactl_node_source: ""
khactl_node_mirror: https://dl.k8s.io
khactl_node_packages: [containerd, runc, containernetworking-plugins, iptables, conntrack]
khactl_node_configure_runtime: true
khactl_node_sandbox_image: registry.k8s.io/pause:3.10
khactl_node_kernel_modules: [overlay, br_netfilter]
khactl_node_second_address: ""
khactl_node_kubelet_args: []
khactl_node_ignore_preflight_errors: []
khactl_node_drain: true
khactl_node_drain_args: []
