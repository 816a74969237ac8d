---
# One person at a time, told by a file on every host: two runs that have a host in common exclude each other, whichever
# host is first in their inventories or is down. The agents' journal cannot tell it: it begins with the cluster, and it
# rightly lets several hosts join at once. A run that was interrupted left its turn behind: its owner takes it up again
# once that run is not there any more, and for anybody else it ends after a while.
- name: Record this run's ID
  ansible.builtin.set_fact:
    khactl_turn_runs: "{{ lookup('ansible.builtin.pipe', 'sh ' ~ (role_path ~ '/files/runs') | quote).split() }}"
  run_once: true

- name: Acquire the lock
  khactl.cluster.sh:
    cmd: "{{ lookup('ansible.builtin.file', role_path ~ '/files/turn') }}"
  environment:
    what: take
    host: "{{ inventory_hostname }}"
    owner: "{{ khactl_turn_owner }}"
    this: "{{ khactl_turn_runs | first | default('') }}"
    living: "{{ khactl_turn_runs | join(' ') }}"
    minutes: "{{ khactl_turn_minutes }}"
  register: khactl_turn
  changed_when: false
  failed_when: false

- name: Record the lock's state
  ansible.builtin.set_fact:
    khactl_has_turn: "{{ khactl_turn is not skipped and khactl_turn.rc | default(1) == 0 }}"
    khactl_turn_refusal: "{{ khactl_turn.stdout | trim | default('cannot determine the lock holder', true) if khactl_turn.rc | default(0) != 0 else '' }}"

- name: Collect the lock errors
  ansible.builtin.set_fact:
    khactl_turn_refusals: "{{ ansible_play_hosts | map('extract', hostvars, 'khactl_turn_refusal') | reject('equalto', '') | list }}"

- name: Release the locks on the other hosts
  ansible.builtin.include_tasks: end_turn.yml
  when: khactl_turn_refusals | length > 0

- name: Refuse a concurrent run
  ansible.builtin.assert:
    that: khactl_turn_refusals | length == 0
    fail_msg: "{{ khactl_turn_refusals | first | default('') }}"
    quiet: true
  run_once: true
