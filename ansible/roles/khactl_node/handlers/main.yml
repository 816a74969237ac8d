---
- name: Apply the kernel settings
  khactl.cluster.sh:
    cmd: |
      set -e
      for module in {{ khactl_node_kernel_modules | map('quote') | join(' ') }}; do [ -d "/sys/module/$module" ] || modprobe "$module"; done
      sysctl --quiet --load /etc/sysctl.d/khactl-node.conf

# Running containers survive both restarts.
- name: Restart containerd
  ansible.builtin.systemd_service:
    name: containerd.service
    state: restarted
    enabled: true
  when:
    - khactl_node_configure_runtime | bool
    - khactl_node_facts.joined or not ansible_check_mode

- name: Restart the kubelet
  ansible.builtin.systemd_service:
    name: kubelet.service
    state: restarted
    enabled: true
    daemon_reload: true
  when: khactl_node_facts.joined or not ansible_check_mode
