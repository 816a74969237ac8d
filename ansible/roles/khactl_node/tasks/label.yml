---
# A kubelet may not give itself this label. The administrator's credentials stay on the host.
- name: Set the control-plane label
  khactl.cluster.sh:
    cmd: |
      khactl kubectl --cache-dir= --request-timeout=30s label node {{ khactl_host_name | quote }} {{ khactl_node_role_label }}= --overwrite \
        {{ '--dry-run=server' if ansible_check_mode else '' }}
  register: khactl_node_label
  changed_when: "'not labeled' not in khactl_node_label.stdout | default('')"
  check_mode: false
  # The Node may be registered a moment after kubeadm has returned.
  until: khactl_node_label.rc | default(1) == 0
  retries: 30
  delay: 1
