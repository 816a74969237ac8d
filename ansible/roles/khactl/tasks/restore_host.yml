---
# The key and the credentials go to /run, so that they never reach the host's disk.
- name: Restore from private copies of the inputs
  vars:
    khactl_secrets: /run/khactl-restore
    khactl_restore_files:
      key: "{{ khactl_restore_key | default('') }}"
      s3-credentials: "{{ khactl_restore_s3_credentials | default('') }}"
      s3-ca-file: "{{ khactl_restore_s3_ca_file | default('') }}"
    khactl_restore_given: "{{ khactl_restore_files | dict2items | selectattr('value') | map(attribute='key') | list }}"
  block:
    - name: Create a private directory
      ansible.builtin.file:
        path: "{{ khactl_secrets }}"
        state: directory
        owner: root
        mode: "0700"

    - name: Refuse inputs that the control node lacks
      ansible.builtin.assert:
        that: khactl_restore_files[item] is file
        fail_msg: "there is no file {{ khactl_restore_files[item] }} on the control node"
        quiet: true
      loop: "{{ khactl_restore_given }}"

    # Through standard input: the copy module would stage them in the SSH user's home directory.
    - name: Copy the key and the credentials
      ansible.builtin.command:
        argv: [install, -m, "0600", /dev/stdin, "{{ khactl_secrets }}/{{ item }}"]
        stdin: "{{ lookup('ansible.builtin.file', khactl_restore_files[item]) }}"
      vars:
        ansible_pipelining: true
      loop: "{{ khactl_restore_given }}"
      changed_when: true
      no_log: true

    - name: Create a directory for the archive
      ansible.builtin.tempfile:
        state: directory
        path: /var/tmp
        prefix: khactl-restore-
      register: khactl_restore_work

    - name: Copy the archive
      ansible.builtin.copy:
        src: "{{ khactl_restore_archive }}"
        dest: "{{ khactl_restore_work.path }}/archive"
        owner: root
        mode: "0600"
      diff: false
      when: khactl_restore_archive is defined

    - name: Restore the backup
      ansible.builtin.command:
        argv: "{{ ['khactl', 'backup', 'restore', khactl_from, '--yes'] + khactl_inputs + khactl_pin + khactl_with_spec + khactl_more }}"
      vars:
        khactl_from: "{{ khactl_restore_source | default(khactl_restore_work.path ~ '/archive') }}"
        khactl_inputs: "{{ khactl_restore_given | map('regex_replace', '^(.+)$', '--\\1=' ~ khactl_secrets ~ '/\\1') | list }}"
        khactl_pin: "{{ ['--signer', khactl_restore_signer] if khactl_restore_signer is defined else [] }}"
        khactl_with_spec: "{{ [] if khactl_is_member else ['-f', '/etc/khactl/cluster.yaml'] }}"
        khactl_more: "{{ khactl_restore_options | default([]) }}"
      register: khactl_restored
      changed_when: true

    - name: Show its warnings and advice
      ansible.builtin.debug:
        msg: "{{ khactl_restored.stdout_lines | select('search', ': (warning|done): ') | list }}"
  always:
    - name: Remove the copies
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop: "{{ [khactl_secrets, khactl_restore_work.path | default('')] | select | list }}"
