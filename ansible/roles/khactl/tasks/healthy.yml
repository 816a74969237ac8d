---
# By this host's own agent, so that it must answer; several looks in a row, since what was just replaced may still
# look as before.
- name: Wait until every member is ready and one holds the VIP
  khactl.cluster.sh:
    cmd: for look in 1 2 3; do sleep 1; khactl -o json status 2>/dev/null | tr -d '\n'; echo; done
  register: khactl_looks
  changed_when: false
  check_mode: false
  vars:
    khactl_told: "{{ khactl_looks.stdout_lines | default([]) | map('default', '{}', true) | map('from_json') | list }}"
    khactl_states: "{{ khactl_told | map(attribute='hosts', default=[]) | flatten | map(attribute='state') | unique }}"
    khactl_holders: "{{ khactl_told | map(attribute='vip.holder', default='') | select | list }}"
    khactl_without_vip: "{{ khactl_vip_addresses | length == 0 and khactl_spec.endpoint | default(khactl_endpoint) | length > 0 }}"
  until: khactl_states == ['ready'] and (khactl_holders | length == 3 or khactl_without_vip and khactl_told | select | list | length == 3)
  # Each time takes three seconds, and one until the next.
  # Without a retry Ansible would not look at the condition at all.
  retries: "{{ [khactl_timeout_seconds | int // 4, 1] | max }}"
  delay: 1
  when: not ansible_check_mode
