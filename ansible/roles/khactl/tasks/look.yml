---
# Who is a member already, and of what. One that is no member says so (KHA3050); any other refusal is waited out, and then told: the
# agent may have just been started.
- name: Query each agent's cluster status
  khactl.cluster.sh:
    cmd: khactl -o json status
  register: khactl_status
  changed_when: false
  failed_when: false
  # When the retries are used up it has failed whatever the line above says, and the next task could not tell why.
  ignore_errors: true
  check_mode: false
  until: khactl_status.rc | default(1) == 0 or 'KHA3050' in khactl_status.stdout | default('')
  retries: "{{ 0 if ansible_check_mode else 30 }}"
  delay: 1
  when: khactl_has.runs or not ansible_check_mode

# One that drops out there would not end the run, and might be the only member.
- name: Verify that every host is still reachable
  ansible.builtin.assert:
    that: khactl_dropped | length == 0
    fail_msg: "{{ khactl_dropped | join(', ') }} became unreachable: restore the connection, then rerun the playbook"
    quiet: true
  vars:
    khactl_dropped: "{{ ansible_play_hosts_all | difference(ansible_play_hosts) }}"
  run_once: true

- name: Show the agent's error
  ansible.builtin.assert:
    that: khactl_status.rc | default(1) == 0 or 'KHA3050' in khactl_status.stdout | default('')
    # Lines, for an older Ansible takes one that is JSON for what it describes, and refuses that.
    fail_msg: "{{ khactl_status.stdout_lines | default([khactl_status.msg | default('')], true) }}"
    quiet: true
  when: khactl_status is not skipped

- name: Record each agent's status
  ansible.builtin.set_fact:
    khactl_is_member: "{{ khactl_seen.cluster | default('') | length > 0 }}"
    khactl_member_of: "{{ khactl_seen.cluster_id | default('') }}"
    # A damaged member knows no hosts.
    khactl_knows_hosts: "{{ khactl_seen.hosts | default([]) | length > 0 }}"
    khactl_was_removed: "{{ 'KHA3021' in khactl_seen.problems | default([]) | map(attribute='code') }}"
    khactl_begun: "{{ khactl_seen.operations | default([]) | selectattr('state', 'equalto', 'running') | selectattr('host', 'equalto', khactl_host_name)
      | map(attribute='kind') | list }}"
  vars:
    khactl_seen: "{{ (khactl_status.stdout | from_json) if khactl_status.rc | default(1) == 0 else {} }}"

- name: Refuse a removed host that has not been reset
  ansible.builtin.assert:
    that: not khactl_was_removed
    fail_msg: "{{ inventory_hostname }} was removed from its cluster: run `khactl reset` on it, then rerun the playbook"
    quiet: true

- name: Refuse hosts of different clusters
  ansible.builtin.assert:
    that: khactl_clusters | length < 2
    fail_msg: "the hosts are members of different clusters: {{ khactl_clusters }}"
    quiet: true
  vars:
    khactl_clusters: >-
      {{ ansible_play_hosts | map('extract', hostvars, 'khactl_member_of') | reject('equalto', '') | unique }}
  run_once: true

- name: Choose the host that the others join through
  ansible.builtin.set_fact:
    khactl_founder: "{{ (khactl_there + khactl_coming + khactl_able) | first }}"
  vars:
    khactl_members: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('khactl_is_member') | list }}"
    # One whose join was interrupted is a member that may lack everything still.
    khactl_there: "{{ khactl_members | selectattr('khactl_knows_hosts') | rejectattr('khactl_begun', 'contains', 'join')
      | map(attribute='inventory_hostname') | list }}"
    khactl_coming: "{{ khactl_members | map(attribute='inventory_hostname') | list }}"
    khactl_able: "{{ khactl_hosts_wanted | selectattr('role', 'equalto', 'control-plane') | map(attribute='inventory_name') | list }}"
  run_once: true

- name: Refuse to bootstrap when an existing cluster is expected
  ansible.builtin.assert:
    that: khactl_found | bool or hostvars[khactl_founder].khactl_is_member
    fail_msg: "none of these hosts is a member of a cluster, and bootstrapping is disabled (khactl_found): run the playbook khactl.cluster.site first"
    quiet: true
  run_once: true
