---
# Nothing here changes a host.
- name: Reach every host, and look at what there is
  ansible.builtin.include_tasks: ask.yml

- name: Note what each host is to be
  ansible.builtin.set_fact:
    khactl_self:
      inventory_name: "{{ inventory_hostname }}"
      name: "{{ khactl_host_name }}"
      address: "{{ khactl_address }}"
      role: "{{ khactl_role }}"

- name: Judge the inventory
  ansible.builtin.set_fact:
    khactl_judged: "{{ khactl_hosts_wanted | khactl.cluster.inventory_problems(khactl_vip_addresses, khactl_cluster_hosts, khactl_any_endpoint) }}"
  vars:
    khactl_any_endpoint: "{{ khactl_spec.endpoint | default(khactl_endpoint) }}"
  run_once: true

- name: Warn of what is allowed and unwise
  ansible.builtin.debug:
    msg: "WARNING: {{ item }}"
  loop: "{{ khactl_judged.warnings }}"
  run_once: true

- name: Refuse what cannot work
  ansible.builtin.assert:
    that: khactl_judged.problems | length == 0
    fail_msg: "{{ khactl_judged.problems }}"
    quiet: true
  run_once: true

- name: Check the package that is to be installed
  ansible.builtin.include_tasks: version.yml
  when: khactl_package | length > 0

- name: Check who is a member, and with which khactl
  ansible.builtin.include_tasks: members.yml

- name: Compare the inventory with the cluster's Kubernetes version and bundle
  ansible.builtin.include_tasks: upgraded.yml
  when:
    - khactl_apply_config | bool
    - (khactl_has.status or {}).kubernetes_version is defined

- name: Refuse an address that is not the host's
  ansible.builtin.assert:
    that: (' ' ~ khactl_address ~ '/') in khactl_has.addresses
    fail_msg: "{{ inventory_hostname }} has no address {{ khactl_address }}: set khactl_address to one of its own"
    quiet: true

# Apt would refuse it when the hosts have their configuration already. A member keeps what it has.
- name: Refuse a package for another processor
  ansible.builtin.assert:
    that: khactl_package_arch in ['', khactl_has.arch]
    fail_msg: "{{ inventory_hostname }} has a processor {{ khactl_has.arch }}, and khactl_package is for {{ khactl_package_arch }}"
    quiet: true
  when: khactl_has.member | length == 0

- name: Judge the bundle
  ansible.builtin.set_fact:
    khactl_bundle_wrong: "{{ khactl_bundles | khactl.cluster.bundle_problems(khactl_bundle_told, khactl_kubernetes_version, khactl_bundle_digest) }}"
  vars:
    khactl_bundles: "{{ ansible_play_hosts | map('extract', hostvars, 'khactl_has') | list }}"
  run_once: true

- name: Refuse a bundle that cannot be run
  ansible.builtin.assert:
    that: khactl_bundle_wrong | length == 0
    fail_msg: "{{ khactl_bundle_wrong }}"
    quiet: true
  run_once: true
