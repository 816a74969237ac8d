---
- name: Inspect the kubelet's installation
  khactl.cluster.sh:
    cmd: |
      systemctl show kubelet.service --property ExecStart
      [ ! -e /etc/kubernetes/manifests/kube-apiserver.yaml ] || echo static-control-plane
  register: khactl_node_installation
  changed_when: false
  check_mode: false

- name: Refuse a node that cannot be upgraded
  ansible.builtin.assert:
    that: item.holds
    fail_msg: "{{ inventory_hostname }} {{ item.problem }}"
    quiet: true
  loop:
    - holds: "{{ khactl_node_state.ready or khactl_node_state.mark | length > 0 }}"
      problem: "is not Ready: fix the node, or exclude it with --limit"
    - holds: "{{ khactl_node_state.version[1:] is version(khactl_kubernetes_version[1:], '<=')
        or khactl_kubernetes_version == khactl_node_cluster.kubernetes_version }}"
      problem: "would be downgraded from {{ khactl_node_state.version }}: set khactl_kubernetes_version to
        {{ khactl_node_cluster.kubernetes_version }}"
    - holds: "{{ 'path=/usr/local/bin/kubelet ' in khactl_node_installation.stdout }}"
      problem: "does not run /usr/local/bin/kubelet: upgrade its kubelet the way it was installed, and exclude it with --limit"
    # Otherwise kubeadm or the kubelet would fail after the drain.
    - holds: "{{ khactl_kubernetes_version[1:] is version('1.38', '<') or khactl_node_state.runtime is not match('containerd://v?1[.]')
        or 'ContainerRuntimeVersion' in khactl_node_ignore_preflight_errors }}"
      problem: "runs {{ khactl_node_state.runtime }}, which is too old for {{ khactl_kubernetes_version }}: install containerd 2 first"
    # With this manifest, kubeadm would also try to upgrade the control plane and the add-ons.
    - holds: "{{ 'static-control-plane' not in khactl_node_installation.stdout }}"
      problem: "has the static Pod /etc/kubernetes/manifests/kube-apiserver.yaml, which khactl does not use: remove it"
  loop_control:
    label: "{{ item.holds }}"
