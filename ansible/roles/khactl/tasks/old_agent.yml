---
- name: Check the version of the running agent
  khactl.cluster.sh:
    cmd: "{{ lookup('ansible.builtin.file', role_path ~ '/files/refuse-old-agent') }}"
  register: khactl_old_agent
  changed_when: false
  failed_when: false
  check_mode: false

- name: Show the ways to upgrade an older agent
  ansible.builtin.assert:
    that: khactl_old_agent.rc | default(1) == 0
    fail_msg: "{{ khactl_old_agent.stdout_lines | default([khactl_old_agent.msg | default('')], true)
      + ['For the first way, use the playbooks of 0.7.0. Do the second by hand.'] }}"
    quiet: true
