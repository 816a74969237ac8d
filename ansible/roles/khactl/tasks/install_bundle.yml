---
# Installs khactl_one, an entry of khactl_bundle_kinds.
- name: Create the directory for the bundle
  ansible.builtin.file:
    path: /opt/khactl/release
    state: directory
    owner: root
    group: root
    mode: "0755"
  when: not khactl_one.present

# Before it is there, so that an interrupted run has noted it too. A bundle that somebody else put there is theirs.
- name: Record the bundle's path for a later reset
  ansible.builtin.file:
    src: "{{ khactl_one.path }}"
    path: "/opt/khactl/release/{{ khactl_one.link }}"
    state: link
    force: true
    follow: false
  when: not khactl_one.present

- name: Copy the bundle directory
  ansible.builtin.copy:
    src: "{{ khactl_one.source }}/"
    dest: "{{ khactl_one.path }}/"
    owner: root
    group: root
    mode: preserve
    directory_mode: "0755"
  when:
    - khactl_one.is_directory
    - not ansible_check_mode

- name: Install the bundle from an archive
  when:
    - not khactl_one.is_directory
    - not khactl_one.present
    - not ansible_check_mode
  block:
    - name: Copy the archive
      ansible.builtin.copy:
        src: "{{ khactl_one.source }}"
        dest: "{{ khactl_bundle_file }}"
        owner: root
        group: root
        mode: "0644"
      when: khactl_one.source | length > 0

    # Interrupted and run again it goes on with what has come. The proxy's password would be in sudo's log if it were in the
    # environment. Without one nothing is read: where there is nothing to say, Ansible leaves the terminal of ssh there, which says
    # nothing for ever.
    - name: Create the archive from upstream releases
      ansible.builtin.command:
        argv: "{{ khactl_by_proxy + khactl_bundle_create + khactl_one.flags + khactl_from_mirror }}"
        stdin: "{{ khactl_bundle_proxy }}"
      vars:
        khactl_reading: [sh, -c, 'IFS= read -r proxy; export HTTPS_PROXY="$proxy"; exec "$@"', sh]
        khactl_by_proxy: "{{ khactl_reading if khactl_bundle_proxy | length > 0 else [] }}"
        khactl_from_mirror: "{{ ['--from', khactl_bundle_mirror] if khactl_bundle_mirror | length > 0 else [] }}"
      register: khactl_bundle_made
      changed_when: true
      failed_when: false
      no_log: true
      when: khactl_one.source | length == 0

    - name: Show why the bundle could not be created
      ansible.builtin.assert:
        that: khactl_bundle_made.rc == 0
        fail_msg: "{{ khactl_bundle_made.stderr_lines | default([khactl_bundle_made.msg], true) }}"
        quiet: true
      when: khactl_bundle_made is not skipped

    # It verifies every program before any of them has its place.
    - name: Import the archive
      ansible.builtin.command:
        argv: "{{ khactl_bundle_import + (['--digest', khactl_one.digest] if khactl_one.digest | length > 0 else []) }}"
      changed_when: true

# Also that of a run which was interrupted after the import.
- name: Remove the bundle archive
  ansible.builtin.file:
    path: "{{ khactl_bundle_file }}"
    state: absent
