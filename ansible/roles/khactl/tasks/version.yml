---
# A package without a version would be taken for installed, or not be installed at all, and nobody would be told.
- name: Refuse a package that is looked for in several folders
  ansible.builtin.assert:
    that: khactl_package is match('[/~]')
    fail_msg: "khactl_package: {{ khactl_package }} is no absolute path: Ansible would look for it beside the playbook"
    quiet: true
  run_once: true
  when: khactl_package | length > 0

- name: Refuse a package that is not there
  ansible.builtin.assert:
    that: khactl_package | expanduser is exists
    fail_msg: "khactl_package: there is no {{ khactl_package }} on the machine that runs Ansible"
    quiet: true
  run_once: true
  when: khactl_package | length > 0

- name: Refuse a package whose version nobody tells
  ansible.builtin.assert:
    that: khactl_version | length > 0
    fail_msg: "which version of khactl? {{ khactl_version_named }} tells none: set khactl_package to a file that is called as `make package`
      calls it, khactl_0.2.0_amd64.deb or khactl-0.2.0-linux-amd64.tar.gz, or khactl_package_name to khactl=0.2.0"
    quiet: true
  run_once: true
  vars:
    khactl_version_named: "{{ khactl_package or khactl_package_name or 'The inventory' }}"
