---
- name: Group the hosts that become nodes
  ansible.builtin.group_by:
    key: khactl_nodes
  changed_when: false
  when: >-
    'khactl_workers' in group_names
    or khactl_control_plane_nodes | default(false) | bool and khactl_role | default('') != 'witness'
