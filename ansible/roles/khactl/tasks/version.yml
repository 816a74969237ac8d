---
# A package without a version would be taken for installed, or not be installed at all, and nobody would be told.
- name: Require an absolute package path
  ansible.builtin.assert:
    that: khactl_package is match('[/~]')
    fail_msg: "khactl_package: {{ khactl_package }} is not an absolute path: specify the full path on the control node"
    quiet: true
  run_once: true
  when: khactl_package | length > 0

- name: Refuse a package that does not exist
  ansible.builtin.assert:
    that: khactl_package | expanduser is exists
    fail_msg: "khactl_package: {{ khactl_package }} does not exist on the control node"
    quiet: true
  run_once: true
  when: khactl_package | length > 0

- name: Refuse a package of unknown version
  ansible.builtin.assert:
    that: khactl_version | length > 0
    fail_msg: "cannot determine the khactl version from {{ khactl_version_named }}: set khactl_package to a file with its name from `make package`,
      such as khactl_0.8.0_amd64.deb, khactl-0.8.0-1.x86_64.rpm or khactl-0.8.0-linux-amd64.tar.gz, or set khactl_package_name to khactl=0.8.0"
    quiet: true
  run_once: true
  vars:
    khactl_version_named: "{{ khactl_package or khactl_package_name or 'The inventory' }}"

- name: Refuse a version older than 0.7.0
  ansible.builtin.assert:
    that: khactl_version is version('0.7.0', '>=')
    fail_msg: "these playbooks cannot install khactl {{ khactl_version }}: use 0.7.0 or later"
    quiet: true
  run_once: true
