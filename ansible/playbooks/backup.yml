---
# Takes a full backup on one member and fetches the encrypted archive to khactl_backup_directory on the control node. It is encrypted to
# khactl_backup_recipients, or else to the recipients of the spec. Unreachable hosts do not prevent it.
- name: Back up the cluster
  hosts: khactl_hosts
  gather_facts: false
  become: true
  any_errors_fatal: true
  environment:
    # sudo may leave out /usr/local/bin, where the tarball installs.
    PATH: /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
  tasks:
    - name: Query each host's cluster status
      khactl.cluster.sh:
        cmd: khactl -o json status
      register: khactl_status
      changed_when: false
      failed_when: false
      check_mode: false
      ignore_unreachable: true

    - name: Record which hosts can take a backup
      ansible.builtin.set_fact:
        khactl_can_back_up: "{{ khactl_seen.cluster | default('') == khactl_cluster_name and khactl_own_etcd | length > 0 }}"
      vars:
        khactl_seen: "{{ (khactl_status.stdout | from_json) if khactl_status.rc | default(1) == 0 else {} }}"
        khactl_own_etcd: >-
          {{ khactl_seen.components | default([]) | selectattr('host', 'equalto', khactl_seen.seen_by | default(''))
          | selectattr('name', 'equalto', 'etcd') | selectattr('state', 'equalto', 'ready') | list }}

    - name: Choose one of them
      ansible.builtin.set_fact:
        khactl_backup_host: >-
          {{ ansible_play_hosts | map('extract', hostvars) | selectattr('khactl_can_back_up') | map(attribute='inventory_hostname') | first | default('') }}
      run_once: true

    - name: Require a healthy member
      ansible.builtin.assert:
        that: khactl_backup_host | length > 0
        fail_msg: "no reachable host is a member of {{ khactl_cluster_name }} with a ready etcd: see `khactl status`"
        quiet: true
      run_once: true

    - name: Create and fetch the archive
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: backup
      when:
        - inventory_hostname == khactl_backup_host
        - not ansible_check_mode
