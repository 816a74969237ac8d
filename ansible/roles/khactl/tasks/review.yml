---
# The comparison fails if the spec names files that this run has yet to copy. configure.yml repeats
# it, and has a refusal of its own for an imported cluster.
- name: Find what the spec would remove, turn off or undo
  ansible.builtin.command:
    argv: [khactl, -o, json, config, diff, -f, "{{ khactl_reviewed_file }}"]
    stdin: "{{ khactl_spec_text }}"
    creates: /var/lib/khactl-import/own-spec
  vars:
    ansible_pipelining: true
    # The age of an unchanged file tells khactl which changes were made without it.
    khactl_reviewed_file: "{{ '/etc/khactl/cluster.yaml'
      if khactl_has.spec == khactl_spec_text | hash('sha256') else '/dev/stdin' }}"
  no_log: true
  register: khactl_difference
  changed_when: false
  failed_when: false
  check_mode: false

- name: Require a confirmation
  ansible.builtin.import_tasks: confirm.yml
