---
# Sets khactl_via to a member that answers, and khactl_listed_nodes. A --limit does not need to include that member.
- name: List the nodes
  khactl.cluster.sh:
    cmd: khactl -o json node list
  delegate_to: "{{ item }}"
  loop: "{{ groups['khactl_hosts'] }}"
  register: khactl_lists
  changed_when: false
  failed_when: false
  check_mode: false
  ignore_unreachable: true
  run_once: true

- name: Choose a member
  ansible.builtin.set_fact:
    khactl_via: "{{ khactl_answer.item | default('') }}"
    khactl_listed_nodes: "{{ (khactl_answer.stdout | from_json).nodes if khactl_answer else [] }}"
  vars:
    khactl_answer: "{{ khactl_lists.results | selectattr('rc', 'defined') | selectattr('rc', 'equalto', 0) | first | default({}) }}"
  run_once: true

- name: Require a running cluster
  ansible.builtin.assert:
    that: khactl_via | length > 0 or ansible_check_mode
    fail_msg: "no control-plane host can list the nodes: check `khactl status`, or run the playbook khactl.cluster.site.
      {{ khactl_lists.results | map(attribute='stdout_lines', default=['unreachable']) | flatten | unique | join(' ') }}"
    quiet: true
  run_once: true
