---
khactl_node_role_label: node-role.kubernetes.io/control-plane
khactl_node_is_control_plane: "{{ inventory_hostname in groups['khactl_hosts'] | default([]) }}"
khactl_node_binaries: "{{ ['kubelet', 'kubeadm'] + (['kubectl'] if khactl_node_is_control_plane else []) }}"
khactl_node_arches:
  x86_64: amd64
  aarch64: arm64
khactl_node_url: "{{ khactl_node_mirror }}/release/{{ khactl_kubernetes_version }}/bin/linux/{{ khactl_node_arches[khactl_node_facts.machine] }}"
# Without --node-ip, the kubelet of the VIP's holder may register the VIP as its address.
khactl_node_flags: >-
  {{ ['--node-ip=' ~ khactl_address]
  + (['--register-with-taints=' ~ khactl_node_role_label ~ ':NoSchedule'] if khactl_node_is_control_plane else [])
  + khactl_node_kubelet_args }}
# The hosts of this run that have not joined yet.
khactl_node_joining: "{{ ansible_play_hosts | map('extract', hostvars, 'khactl_node_facts') | rejectattr('joined') | list }}"
