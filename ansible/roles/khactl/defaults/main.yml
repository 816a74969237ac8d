---
# What each means: meta/argument_specs.yml.
khactl_vip_addresses: []
khactl_vip_mode: layer2
khactl_frr_neighbors: []
khactl_frr_asn: 65000
khactl_frr_router_id: "{{ khactl_address }}"
khactl_frr_bfd_interval_ms: 100
khactl_endpoint: ""
khactl_control_plane_nodes: false
khactl_kubernetes_version: ""
khactl_etcd_version: ""
khactl_bundle: "/var/lib/khactl/bundles/{{ khactl_kubernetes_version }}"
khactl_bundle_source: ""
khactl_bundle_digest: ""
khactl_bundle_mirror: ""
khactl_bundle_proxy: ""
khactl_nodes_enabled: false
khactl_nodes_bundle: "{{ khactl_bundle | regex_replace('/+$', '') | dirname }}/nodes-{{ khactl_kubernetes_version }}"
khactl_nodes_bundle_source: ""
khactl_nodes_bundle_digest: ""
khactl_nodes_bundle_args: []
khactl_nodes_packages: [iptables, kmod, nftables]
khactl_nodes_registries: {}
khactl_nodes_proxy: {}
khactl_nodes_pools: {}
khactl_nodes_containerd: {}
khactl_nodes_kubelet: {}
khactl_nodes_fencing: {}
khactl_fence_devices: {}
khactl_fence_power_on: false
khactl_fence_packages: [fence-agents, ipmitool]
khactl_package: ""
khactl_package_name: ""
khactl_firewalld_zone: ""
khactl_address: "{{ ansible_host | default(inventory_hostname) }}"
khactl_host_name: "{{ inventory_hostname_short }}"
khactl_role: control-plane
khactl_security: {}
khactl_spec: {}
khactl_apply_config: true
khactl_confirm_spec: false
khactl_skip_unconfirmed_spec: false
khactl_found: true
khactl_found_limited: false
khactl_token_ttl: 10m
khactl_timeout_seconds: 300
khactl_turn_minutes: 30
khactl_keep_logs: false
khactl_delete_backups: false
