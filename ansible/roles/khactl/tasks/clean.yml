---
# Takes away what khactl made on a host, and what was brought there to install from. An agent that is no member says so
# (KHA3050); where khactl is not installed it is the shell that does (127).
- name: Check whether the host needs cleaning
  khactl.cluster.sh:
    cmd: khactl -o json status
  register: khactl_status
  changed_when: false
  failed_when: false
  check_mode: false

- name: Check that nothing is mounted where files are deleted
  ansible.builtin.import_tasks: refuse_mounts.yml
  when: khactl_status is reachable

- name: Clean the host
  ansible.builtin.command:
    argv: >-
      {{ ['khactl', 'reset', '--yes'] + (['--force'] if khactl_ends | default(false) else [])
      + ([] if khactl_keep_logs | bool else ['--logs'])
      + (['--delete-backups'] if khactl_delete_backups | bool else []) }}
  changed_when: true
  when:
    - khactl_status.rc | default(127) != 127
    - "'KHA3050' not in khactl_status.stdout"

# Without an agent that could be asked it would be cleaned again by every run.
- name: Start the agent if it is stopped
  ansible.builtin.systemd_service:
    name: khad.service
    state: started
  when: "'KHA0901' in khactl_status.stdout | default('')"

- name: Remove the package file and the bundles
  ansible.builtin.import_tasks: remove_copies.yml
  when: khactl_status is reachable
