---
- name: Require a target version
  ansible.builtin.include_tasks: version.yml

- name: Read the cluster's nodes
  ansible.builtin.include_tasks: node_list.yml

- name: Install the package on a node that has joined
  ansible.builtin.include_tasks: package.yml
  when: khactl_is_listed

- name: Wait until a node that was ready is ready again
  khactl.cluster.sh:
    cmd: khactl -o json node list
  delegate_to: "{{ khactl_via }}"
  register: khactl_polled
  changed_when: false
  vars:
    khactl_entry: >-
      {{ ((khactl_polled.stdout | from_json).nodes if khactl_polled.rc | default(1) == 0 else [])
      | selectattr('name', 'equalto', khactl_host_name) | first | default({}) }}
  until:
    - khactl_entry.ready | default(false)
    # The leader may still hold the previous agent's report. A package's version can have a suffix.
    - khactl_version.startswith(khactl_entry.agent_version)
  retries: "{{ [khactl_timeout_seconds | int // 2, 1] | max }}"
  delay: 2
  when:
    - not ansible_check_mode
    - khactl_host_name in khactl_listed_nodes | selectattr('ready') | map(attribute='name')
