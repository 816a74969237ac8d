---
- name: Read the Node
  khactl.cluster.sh:
    cmd: |
      {{ khactl_node_kubectl }}
      {{ khactl_node_query }}
  delegate_to: "{{ khactl_node_api_host }}"
  register: khactl_node_read
  changed_when: false
  check_mode: false

- name: Record the Node's state
  ansible.builtin.set_fact:
    khactl_node_state:
      version: "{{ khactl_node_fields[1] }}"
      ready: "{{ khactl_node_fields[2] == 'True' }}"
      cordoned: "{{ khactl_node_fields[3] == 'true' }}"
      mark: "{{ khactl_node_fields[4] }}"
      runtime: "{{ khactl_node_fields[5] }}"
  vars:
    khactl_node_fields: "{{ (khactl_node_read.stdout_lines | select('match', 'node[|]') | last).split('|') }}"
