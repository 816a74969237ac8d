---
# A new cluster gets the add-ons that its khactl generates. An existing one keeps what it has,
# because a change drains its nodes or starts Pods.
- name: Read the active spec, or the one for a new cluster
  khactl.cluster.sh:
    cmd: |
      if [ -n "$member" ]; then
        khactl config show || cat /etc/khactl/cluster.yaml
      else
        khactl config init --nodes --vip 192.0.2.10/24
      fi 2>/dev/null || true
  environment:
    member: "{{ khactl_has.member }}"
  register: khactl_model_spec
  changed_when: false
  check_mode: false
  # spec.files can hold keys.
  no_log: true

- name: Record the settings to keep
  ansible.builtin.set_fact:
    khactl_kept: "{{ khactl_deciding | map(attribute='khactl_model_spec.stdout') | map('from_yaml') | select | first | default({})
      | khactl.cluster.kept_settings(khactl_from_backup | bool) }}"
  vars:
    khactl_asked: "{{ ansible_play_hosts | map('extract', hostvars) | list }}"
    khactl_existing: "{{ khactl_asked | selectattr('khactl_has.member') | list }}"
    khactl_from_backup: "{{ khactl_existing | length == 0 and khactl_restoring | default(false) }}"
    khactl_deciding: "{{ khactl_existing if khactl_existing | length > 0 else khactl_asked }}"
