---
# A cluster that was just founded has this spec already, and says so.
- name: Compare the spec with the active spec
  ansible.builtin.command:
    argv: [khactl, -o, json, config, diff, -f, "{{ khactl_spec_seen }}"]
    stdin: "{{ khactl_spec_text }}"
  vars:
    ansible_pipelining: true
  no_log: true
  register: khactl_difference
  changed_when: false
  failed_when: false
  check_mode: false
  when:
    - inventory_hostname == khactl_founder
    - khactl_is_member

- name: Show why the spec cannot be compared
  ansible.builtin.assert:
    # Check mode has not installed a new node bundle (KHA4000), or copied the files of a registry (KHA4800).
    that: khactl_difference.rc == 0 or ansible_check_mode and khactl_nodes_enabled | bool and khactl_difference.stderr is search('KHA4000|KHA4800')
    fail_msg: "{{ khactl_difference.stderr_lines
      | default([khactl_difference.msg | default('')], true) }}"
    quiet: true
  when: khactl_difference is not skipped

# Without the imported flags, the API servers could no longer decrypt Secrets or accept existing tokens.
- name: Refuse to drop the settings of an import
  khactl.cluster.sh:
    cmd: |
      [ -e /var/lib/khactl-import/own-spec ] || exit 0
      [ -z "$matches" ] || exec rm /var/lib/khactl-import/own-spec
      echo 'the inventory differs from the imported spec: copy `spec` from `khactl config show` into khactl_spec,' \
        'and run this playbook once before you change it'
      exit 1
  environment:
    matches: "{{ 'all' if khactl_compared.rc | default(1) == 0 and (khactl_compared.stdout | from_json).changes | length == 0 else '' }}"
  vars:
    khactl_compared: "{{ hostvars[khactl_founder].khactl_difference }}"
  changed_when: false
  when: khactl_compared is not skipped

- name: Require a confirmation
  ansible.builtin.import_tasks: confirm.yml

- name: Show what the spec removes, turns off or undoes
  ansible.builtin.debug:
    msg: "{{ khactl_spec_warnings
      + ([] if khactl_confirm_spec | bool else [khactl_spec_not_confirmed]) }}"
  when: khactl_spec_warnings | length > 0

# Releases that give no warnings may not know --yes.
- name: Apply the new spec
  ansible.builtin.command:
    argv: "{{ ['khactl', 'config', 'apply', '-f', '/etc/khactl/cluster.yaml']
      + (['--yes'] if khactl_spec_warnings | length > 0 else []) }}"
  register: khactl_applied
  changed_when: true
  failed_when: false
  # It prints the changed values.
  no_log: true
  when:
    - khactl_difference is not skipped
    - khactl_difference.rc != 0 or (khactl_difference.stdout | from_json).changes | length > 0
    - khactl_confirm_spec | bool or khactl_spec_warnings | length == 0

- name: Show why the spec was not applied
  ansible.builtin.assert:
    that: khactl_applied.rc | default(1) == 0
    fail_msg: "{{ khactl_applied.stderr_lines
      | default([khactl_applied.msg | default('')], true) }}"
    quiet: true
  when: khactl_applied is not skipped
