---
# Of this host, or of the one that khactl_turn_at names. Another run's turn stays.
- name: Release the lock
  khactl.cluster.sh:
    cmd: "{{ lookup('ansible.builtin.file', role_path ~ '/files/turn') }}"
  environment:
    what: end
    owner: "{{ khactl_turn_owner }}"
    this: "{{ hostvars[khactl_turn_at | default(inventory_hostname)].khactl_turn_runs | first | default('') }}"
  delegate_to: "{{ khactl_turn_at | default(inventory_hostname) }}"
  changed_when: false
  # Else a dead host's turn would end the play before it says why, and leave those of the hosts after it taken.
  ignore_unreachable: true
  when: hostvars[khactl_turn_at | default(inventory_hostname)].khactl_has_turn | default(false)
