---
# A new cluster gets spec.nodes.protectHosts if its khactl knows the field. An existing one keeps what it has, because a change drains
# its nodes.
- name: Find out whether the nodes protect their hosts
  khactl.cluster.sh:
    cmd: |
      if [ -n "$member" ]; then
        khactl config show || cat /etc/khactl/cluster.yaml
      else
        khactl config init --nodes --vip 192.0.2.10/24
      fi 2>/dev/null | grep -c '^ *protectHosts: true' || true
  environment:
    member: "{{ khactl_has.member }}"
  register: khactl_protection
  changed_when: false
  check_mode: false

- name: Record that for the spec
  ansible.builtin.set_fact:
    khactl_protects_hosts: "{{ khactl_deciding | map(attribute='khactl_protection.stdout') | map('int') | sum > 0 }}"
  vars:
    khactl_asked: "{{ ansible_play_hosts | map('extract', hostvars) | list }}"
    khactl_existing: "{{ khactl_asked | selectattr('khactl_has.member') | list }}"
    # A restore takes the setting from the backup.
    khactl_deciding: "{{ khactl_existing if khactl_existing | length > 0 or khactl_restoring | default(false) else khactl_asked }}"
