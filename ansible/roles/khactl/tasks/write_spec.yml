---
# Through standard input: the copy module would stage the spec in the SSH user's home directory.
- name: Write the cluster's spec
  ansible.builtin.command:
    argv: [sh, -c, "{{ khactl_script }}", sh, "{{ khactl_spec_file }}", "{{ khactl_mode }}"]
    stdin: "{{ khactl_spec_text }}"
  vars:
    ansible_pipelining: true
    khactl_script: "{{ lookup('ansible.builtin.file', role_path ~ '/files/store-file') }}"
    khactl_mode: "{{ 'check' if ansible_check_mode else 'write' }}"
  register: khactl_written
  changed_when: khactl_written.stdout | default('') == 'changed'
  failed_when: false
  check_mode: false
  no_log: true

- name: Show why the spec could not be written
  ansible.builtin.assert:
    that: khactl_written.rc | default(1) == 0
    fail_msg: >-
      {{ khactl_spec_file }} was not written: {{ khactl_written.stderr | default('') }}
    quiet: true
