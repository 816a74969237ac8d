---
# On one host only: the others fetch the bundles from there.
- name: Install the bundles
  ansible.builtin.include_tasks: install_bundle.yml
  loop: [control-plane, nodes]
  loop_control:
    loop_var: khactl_bundle_kind
  vars:
    khactl_one: "{{ khactl_bundle_kinds[khactl_bundle_kind] }}"
  when: khactl_one.wanted

- name: Install the pools' bundles
  ansible.builtin.include_tasks: pool_bundle.yml
  loop: "{{ khactl_pool_bundles }}"
  loop_control:
    loop_var: khactl_pool_bundle
