---
- name: Validate the hosts
  ansible.builtin.include_tasks: check.yml

- name: Set up the kernel and the container runtime
  ansible.builtin.include_tasks: runtime.yml

- name: Set up the kubelet
  ansible.builtin.include_tasks: kubelet.yml

- name: Join the cluster
  ansible.builtin.include_tasks: join.yml
  when: (khactl_node_joining + khactl_node_renewing) | length > 0

- name: Label the control-plane nodes
  ansible.builtin.include_tasks: label.yml
  when:
    - khactl_node_is_control_plane
    - khactl_node_facts.joined or not ansible_check_mode
