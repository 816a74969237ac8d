---
# `khactl upgrade` changes the spec's version and bundles. With an outdated inventory, the run would install the old bundle and then fail with KHA2317.
- name: Read the active spec
  khactl.cluster.sh:
    cmd: khactl config show 2>/dev/null
  register: khactl_active_spec
  changed_when: false
  # A member that cannot answer does not stop the run: `khactl config apply` validates the spec again.
  failed_when: false
  check_mode: false
  # spec.files can hold keys.
  no_log: true

- name: Refuse a Kubernetes version or bundle that differs from the cluster's
  ansible.builtin.assert:
    that:
      - khactl_wanted.kubernetesVersion | default('') == khactl_active.kubernetesVersion
      - khactl_wanted.bundle | default('') | regex_replace('/+$', '') == khactl_active.bundle | regex_replace('/+$', '')
    fail_msg: >-
      the cluster's spec has Kubernetes {{ khactl_active.kubernetesVersion }} from {{ khactl_active.bundle }}, and the inventory has
      {{ khactl_wanted.kubernetesVersion | default('no version') }} from {{ khactl_wanted.bundle | default('no bundle') }}. Only `khactl upgrade`
      changes them, when the upgrade is finalized. To match the cluster, update the inventory: set khactl_kubernetes_version to
      {{ khactl_active.kubernetesVersion }} and khactl_bundle to {{ khactl_active.bundle }}. If khactl_bundle_source, khactl_bundle_digest or
      khactl_etcd_version is set, it must describe that bundle.{{ ' Set khactl_nodes_bundle to ' ~ khactl_active_nodes.bundle
      ~ ', and update its source and digest.' if khactl_active_nodes else '' }} Nothing was changed.
    quiet: true
  vars:
    khactl_active: "{{ (khactl_active_spec.stdout | from_yaml).spec.controlPlane }}"
    khactl_active_nodes: "{{ (khactl_active_spec.stdout | from_yaml).spec.nodes | default({}) }}"
    khactl_wanted: "{{ khactl_spec_whole.spec.controlPlane | default({}) }}"
  when: khactl_active_spec.rc | default(1) == 0

# `khactl config apply` accepts a pool's older bundle, and would downgrade its nodes.
- name: Refuse a pool's bundle that differs from the cluster's
  ansible.builtin.assert:
    that:
      - khactl_wanted_bundle == '' or khactl_wanted_bundle == item.bundle | regex_replace('/+$', '')
    fail_msg: >-
      the cluster's spec has the bundle {{ item.bundle }} for pool {{ item.pool }}, and the inventory has {{ khactl_wanted_bundle }}, which could
      downgrade its nodes. To match the cluster, set the pool's bundle to {{ item.bundle }} in the inventory, and update its source and digest.
      To replace the bundle, use `khactl upgrade` or `khactl config apply` first. Nothing was changed.
    quiet: true
  vars:
    khactl_active_pools: "{{ (khactl_active_spec.stdout | default('') | from_yaml).spec.nodes.pools | default({}) }}"
    khactl_with_bundle: "{{ khactl_active_pools | dict2items | selectattr('value.bundle', 'defined') | list }}"
    khactl_wanted_bundle: "{{ khactl_spec_whole.spec.nodes.pools[item.pool].bundle | default('') | regex_replace('/+$', '') }}"
  loop: >-
    {{ dict(khactl_with_bundle | map(attribute='key') | zip(khactl_with_bundle | map(attribute='value.bundle')))
    | dict2items(key_name='pool', value_name='bundle') }}
