---
# On all hosts, by a play that comes to one after the other: the turn would count as given up while the run is at work. Whether a host
# is still there, the next step finds out.
- name: Renew the lock
  khactl.cluster.sh:
    cmd: touch --no-create /run/khactl-turn
  delegate_to: "{{ khactl_turn_at }}"
  loop: "{{ ansible_play_hosts_all }}"
  loop_control:
    loop_var: khactl_turn_at
  run_once: true
  ignore_unreachable: true
  changed_when: false
  when: hostvars[khactl_turn_at].khactl_has_turn | default(false)
