---
# Runs for all nodes before the first one is upgraded. Nothing here changes a host.
- name: Validate the hosts
  ansible.builtin.import_tasks: check.yml

- name: Validate the cluster
  ansible.builtin.import_tasks: upgrade_gate.yml

- name: Inspect the Node
  ansible.builtin.import_tasks: upgrade_read.yml
  when: khactl_node_facts.joined

- name: Record whether the node needs the upgrade
  ansible.builtin.set_fact:
    khactl_node_needs_upgrade: >-
      {{ khactl_node_facts.joined and (khactl_node_state.version != khactl_kubernetes_version or khactl_node_state.mark | length > 0) }}

- name: Show the nodes that are skipped
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }} {{ 'already runs ' ~ khactl_kubernetes_version if khactl_node_facts.joined else 'has not joined the cluster' }}"
  when: not khactl_node_needs_upgrade

- name: Validate the nodes that need the upgrade
  ansible.builtin.include_tasks: upgrade_validate.yml
  when: khactl_node_needs_upgrade
