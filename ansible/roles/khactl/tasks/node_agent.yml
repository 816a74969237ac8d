---
# The package only recommends them, because a host that is no node does not need them.
- name: Install the tools that a node needs
  ansible.builtin.package:
    name: "{{ khactl_nodes_packages }}"
    update_cache: true
  when:
    - not khactl_has.node_tools
    - khactl_nodes_packages | length > 0
    - not ansible_check_mode

- name: Start the node agent
  ansible.builtin.systemd_service:
    name: khanode.service
    enabled: true
    state: started
  # A member keeps its release, which may have no node agent.
  when: khactl_has.khanode or khactl_has.member | length == 0 and not ansible_check_mode
