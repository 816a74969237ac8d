---
# The SSH user owns the temporary directory, because fetching as root reads the whole file into memory.
- name: Create a temporary directory
  ansible.builtin.tempfile:
    state: directory
    path: /var/tmp
    prefix: khactl-backup-
  become: false
  register: khactl_backup_work

- name: Move an archive to the control node
  vars:
    khactl_backup_remote: "{{ khactl_backup_work.path }}/archive"
    khactl_backup_into: "{{ khactl_backup_directory | default(inventory_dir ~ '/backups') }}"
    khactl_backup_result: "{{ khactl_backup_created.stdout | from_json }}"
    khactl_backup_local: "{{ khactl_backup_into }}/{{ khactl_cluster_name }}-{{ khactl_backup_result.created_at | replace(':', '') }}.tar.zst.age"
  block:
    - name: Create the directory on the control node
      ansible.builtin.file:
        path: "{{ khactl_backup_into }}"
        state: directory
        mode: "0700"
      delegate_to: localhost
      become: false
      when: khactl_backup_into is not directory

    - name: Create the archive
      ansible.builtin.command:
        argv: "{{ ['khactl', '-o', 'json', 'backup', 'create', '--out', khactl_backup_remote] + khactl_backup_options }}"
      vars:
        khactl_backup_options: "{{ khactl_backup_recipients | default([]) | map('regex_replace', '^', '--recipient=') | list }}"
      register: khactl_backup_created
      changed_when: true

    - name: Make the archive readable by the SSH user
      ansible.builtin.file:
        path: "{{ khactl_backup_remote }}"
        owner: "{{ khactl_backup_work.uid }}"
        follow: false

    - name: Fetch the archive
      ansible.builtin.fetch:
        src: "{{ khactl_backup_remote }}"
        dest: "{{ khactl_backup_local }}"
        flat: true
      become: false

    - name: Make the copy private
      ansible.builtin.file:
        path: "{{ khactl_backup_local }}"
        mode: "0600"
      delegate_to: localhost
      become: false

    - name: Show the result
      ansible.builtin.debug:
        msg: "{{ [khactl_backup_local, 'signer ' ~ khactl_backup_result.signer] + khactl_backup_result.warnings }}"
  always:
    - name: Remove the temporary directory
      ansible.builtin.file:
        path: "{{ khactl_backup_work.path }}"
        state: absent
