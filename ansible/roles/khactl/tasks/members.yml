---
# Before anything is changed: a cluster is founded only where there is none, and what a member runs is upgraded on one host at
# a time.
- name: Require a package for hosts without khactl
  ansible.builtin.assert:
    that: khactl_has.khactl or khactl_package | length > 0 or khactl_package_name | length > 0
    fail_msg: "khactl is not installed on {{ inventory_hostname }}: set khactl_package to a release file on the control node, or set khactl_package_name"
    quiet: true

- name: Refuse a node as a control-plane host
  ansible.builtin.assert:
    that: khactl_has.member | length > 0 or not khactl_has.node
    fail_msg: "{{ inventory_hostname }} is a node: remove it from its cluster and run `khactl reset` on it before it becomes a control-plane host"
    quiet: true

- name: Refuse a host name that differs from the name in the cluster
  ansible.builtin.assert:
    that: khactl_name in ['', khactl_host_name]
    fail_msg: "{{ inventory_hostname }} is {{ khactl_name }} in its cluster, but {{ khactl_host_name }} here: set khactl_host_name to {{ khactl_name }}"
    quiet: true
  vars:
    khactl_name: >-
      {{ (khactl_has.status or {}).hosts | default([]) | selectattr('address', 'equalto', khactl_address) | map(attribute='name') | first | default('') }}
  when: khactl_has.member | length > 0

- name: Refuse to bootstrap when inventory hosts are excluded
  ansible.builtin.assert:
    that: khactl_found_limited | bool or khactl_left_out | length == 0 or khactl_versions | length > 0
    fail_msg: "no host in this run is a cluster member, and the run excludes {{ khactl_left_out | join(', ') }}: if an excluded host is a member, this would
      bootstrap a second cluster with the same VIP. Rerun without --limit, or include a member. To create a cluster of only these hosts,
      pass -e khactl_found_limited=true"
    quiet: true
  run_once: true
  vars:
    khactl_left_out: "{{ groups['khactl_hosts'] | default([]) | reject('in', ansible_play_hosts_all) | list }}"

# With another one it would be refused when it joins (KHA2031), after all the others were installed.
- name: Refuse a khactl version that differs from the members'
  ansible.builtin.assert:
    that: khactl_version == '' or khactl_versions | difference([khactl_version]) | length == 0
    fail_msg: "{{ inventory_hostname }} would join with khactl {{ khactl_version }}, but the members run {{ khactl_versions | join(', ') }}: first upgrade
      the members with the playbook khactl.cluster.upgrade_agent, or use the package of their version"
    quiet: true
  when: khactl_has.member | length == 0
