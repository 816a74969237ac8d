---
# Who runs this: the same person's next run takes up the turn of one that was interrupted.
khactl_turn_user: "{{ lookup('ansible.builtin.env', 'SUDO_USER') | default(lookup('ansible.builtin.env', 'USER'), true) | default('root', true) }}"
khactl_turn_owner: "{{ khactl_turn_user }}@{{ lookup('ansible.builtin.pipe', 'hostname') }}"
# The lines of khad.yaml that are Ansible's: dataDir, and whatever else is there, is the administrator's.
khactl_agent_lines:
  - "hostName: {{ khactl_host_name }}"
  - "advertiseAddress: {{ khactl_address | to_json }}"
# The version that is asked for, out of the name of a release's file or of apt's package; empty if that tells none.
khactl_version: >-
  {{ (khactl_package | basename or khactl_package_name)
  | regex_search('(?<=^khactl_).+(?=_[a-z0-9]+\.deb$)|(?<=^khactl-).+(?=-linux-[a-z0-9]+\.tar\.gz$|-[0-9]+\.\w+\.rpm$)|(?<=^khactl=).+')
  | default('', true) }}
# The processor that the package is for, out of the same name; empty where apt chooses.
khactl_package_arch: >-
  {{ khactl_package | replace('x86_64.rpm', 'amd64.rpm') | replace('aarch64.rpm', 'arm64.rpm')
  | regex_search('[a-z0-9]+(?=\.deb$|\.rpm$|\.tar\.gz$)') | default('', true) }}
khactl_spec_base:
  apiVersion: khactl.io/v1alpha1
  kind: Cluster
  metadata:
    name: "{{ khactl_cluster_name }}"
  spec: "{{ khactl_spec_vip | combine({'endpoint': khactl_endpoint} if khactl_endpoint | length > 0 else {}) }}"
khactl_spec_vip: "{{ {'vip': {'addresses': khactl_vip_addresses}} if khactl_vip_addresses | length > 0 else {} }}"
khactl_spec_managed:
  spec:
    controlPlane:
      kubernetesVersion: "{{ khactl_kubernetes_version }}"
      bundle: "{{ khactl_bundle }}"
# As `khactl init --nodes` writes it.
khactl_spec_nodes:
  spec:
    addons: {coredns: {}, kubeProxy: {}}
    nodes:
      bundle: "{{ khactl_nodes_bundle }}"
      controlPlane: schedulable
      network: builtin
# It holds passwords.
khactl_node_settings:
  registries: "{{ khactl_nodes_registries }}"
  proxy: "{{ khactl_nodes_proxy }}"
  pools: "{{ khactl_nodes_pools }}"
  containerd: "{{ khactl_nodes_containerd }}"
  kubelet: "{{ khactl_nodes_kubelet }}"
khactl_pool_bundles: "{{ khactl_nodes_pools | khactl.cluster.pool_bundles }}"
khactl_spec_fencing: "{{ khactl_fence_devices | khactl.cluster.fence_spec(khactl_fence_agent, khactl_fence_power_on | bool, khactl_nodes_fencing) }}"
# The tarball installs the script in another directory than the packages.
khactl_fence_agent: [/usr/bin/env, "PATH=/usr/local/bin:/usr/bin:/bin", khactl-fence-agent]
khactl_spec_whole: >-
  {{ khactl_spec_base
  | combine({'spec': {'vip': {'mode': 'routed'}}} if khactl_vip_mode == 'routed' else {}, recursive=true)
  | combine(khactl_spec_managed if khactl_kubernetes_version | length > 0 else {}, recursive=true)
  | combine(khactl_spec_nodes if khactl_nodes_enabled | bool else {}, recursive=true)
  | combine({'spec': {'nodes': khactl_node_settings | khactl.cluster.node_section}} if khactl_nodes_enabled | bool else {}, recursive=true)
  | combine({'spec': {'addons': {'metricsServer': {'enabled': khactl_metrics_server | bool}}}} if khactl_metrics_server is defined else {}, recursive=true)
  | combine({'spec': {'addons': {'localStorage': {'enabled': khactl_local_storage | bool}}}} if khactl_local_storage is defined else {}, recursive=true)
  | combine({'spec': {'addons': {'networkPolicy': {'enabled': khactl_network_policy | bool}}}} if khactl_network_policy is defined else {}, recursive=true)
  | combine(khactl_spec_fencing, recursive=true)
  | combine({'spec': {'security': khactl_security}} if khactl_security | length > 0 else {}, recursive=true)
  | combine({'spec': khactl_spec}, recursive=true)
  | khactl.cluster.with_kept_settings(khactl_kept | default({})) }}
# It can hold keys and tokens, so a task that passes it on needs no_log and ansible_pipelining.
khactl_spec_text: "{{ khactl_spec_whole | to_nice_yaml(indent=2, sort_keys=false) }}"
khactl_spec_file: /etc/khactl/cluster.yaml
# Where to read it for who only looks: in check mode the hosts have no such file, or an older one.
khactl_spec_seen: "{{ '/dev/stdin' if ansible_check_mode else khactl_spec_file }}"
# What must be confirmed, from this host's latest `khactl config diff`.
khactl_spec_warnings: >-
  {{ (khactl_difference.stdout | from_json).warnings | default([])
  if khactl_difference.stdout | default('') is match('[{]') else [] }}
khactl_spec_not_confirmed: >-
  The inventory's spec was not applied. To keep these settings, copy them from `khactl config show`
  into khactl_spec. To confirm the change, run once with -e khactl_confirm_spec=true.
# Every host of the play as it is to be.
khactl_hosts_wanted: "{{ ansible_play_hosts | map('extract', hostvars, 'khactl_self') | list }}"
# What the play's members run.
khactl_versions: "{{ ansible_play_hosts | map('extract', hostvars, ['khactl_has', 'member']) | select | unique }}"
# The names of all that the cluster will have: those that the run leaves out (--limit) are members, or are to be, unless it founds a
# cluster without them.
khactl_cluster_hosts: >-
  {{ ansible_play_hosts if khactl_found_limited | bool else groups['khactl_hosts'] | default([]) | union(ansible_play_hosts) }}
# What the bundle's manifest says, on the machine that runs Ansible; nothing where the bundle does not come from there.
khactl_bundle_told: "{{ (khactl_bundle_source | khactl.cluster.bundle_facts) if khactl_bundle_source | length > 0 else {} }}"
# Whether a host that lacks the bundle gets it by this run.
khactl_bundle_brought: "{{ khactl_kubernetes_version | length > 0 and (khactl_bundle_source | length > 0 or khactl_etcd_version | length > 0) }}"
khactl_nodes_bundle_told: >-
  {{ (khactl_nodes_bundle_source | khactl.cluster.bundle_facts) if khactl_nodes_enabled | bool and khactl_nodes_bundle_source | length > 0 else {} }}
# The input of install_bundle.yml. `link` records the bundle for a later reset.
khactl_bundle_kinds:
  control-plane:
    wanted: "{{ khactl_bundle_brought }}"
    path: "{{ khactl_bundle }}"
    source: "{{ khactl_bundle_source }}"
    is_directory: "{{ khactl_bundle_told.folder | default(false) }}"
    digest: "{{ khactl_bundle_digest }}"
    present: "{{ khactl_has.manifest | length > 0 }}"
    link: .bundle
    flags: [--etcd, "{{ khactl_etcd_version }}"]
  nodes:
    wanted: "{{ khactl_nodes_enabled | bool }}"
    path: "{{ khactl_nodes_bundle }}"
    source: "{{ khactl_nodes_bundle_source }}"
    is_directory: "{{ khactl_nodes_bundle_told.folder | default(false) }}"
    digest: "{{ khactl_nodes_bundle_digest }}"
    present: "{{ khactl_has.nodes_manifest | length > 0 }}"
    link: .bundle-nodes
    flags: "{{ ['--nodes'] + khactl_nodes_bundle_args }}"
khactl_bundle_file: "/opt/khactl/release/{{ khactl_one.path | basename }}.tar.gz"
khactl_bundle_create:
  - khactl
  - bundle
  - create
  - --kubernetes
  - "{{ khactl_kubernetes_version }}"
  - --arch
  - "{{ khactl_one.arch | default(khactl_has.arch, true) }}"
  - --out
  - "{{ khactl_bundle_file }}"
khactl_bundle_import:
  - khactl
  - bundle
  - import
  - "{{ khactl_bundle_file }}"
  - --store
  - "{{ khactl_one.path | dirname }}"
  - --name
  - "{{ khactl_one.path | basename }}"
# Whether the list that node_list.yml has read contains this host.
khactl_is_listed: >-
  {{ khactl_listed_nodes | selectattr('name', 'equalto', khactl_host_name) | selectattr('address', 'equalto', khactl_address) | list | length > 0 }}
# Processors, as uname and as Debian calls them.
khactl_arches:
  x86_64: amd64
  aarch64: arm64
