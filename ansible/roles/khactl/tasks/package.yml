---
- name: Create the directory for the package
  ansible.builtin.file:
    path: /opt/khactl/release
    state: directory
    owner: root
    group: root
    mode: "0755"
  register: khactl_release
  when: khactl_package | length > 0

- name: Install from a Debian package or an RPM
  when: khactl_package is search('\.(deb|rpm)$')
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ khactl_package }}"
        dest: "/opt/khactl/release/{{ khactl_package | basename }}"
        owner: root
        group: root
        mode: "0644"
      register: khactl_brought
      when: not (ansible_check_mode and khactl_release is changed)

    # Apt compares versions alone, and two builds may have the same; one that was interrupted may have installed half of it.
    # A host that has what it depends on needs no mirror; on one that lacks some, the lists of what there is may be empty. A
    # machine that has just come up may be at its own upgrades.
    # Its file stays, so that the next run brings nothing; those of other versions are of no use.
    - name: Install the package unless this build is already installed
      ansible.builtin.shell:
        executable: /bin/bash
        cmd: |
          set -euo pipefail
          if dpkg-query --show --showformat '${db:Status-Status}' khactl | grep -qx installed &&
            dpkg-deb --ctrl-tarfile "$deb" | tar -xO ./md5sums | cmp -s - /var/lib/dpkg/info/khactl.md5sums; then exit; fi
          echo "it is not installed"
          if [ "$only_look" = yes ]; then exit; fi
          # Apt touches nothing while anything is half installed.
          if [ -n "$(dpkg --audit)" ]; then dpkg --install "$deb"; fi
          add() { apt-get --yes --no-install-recommends --reinstall --allow-downgrades --option DPkg::Lock::Timeout=300 install "$deb"; }
          add || { apt-get update && add; }
          find /opt/khactl/release -maxdepth 1 -name 'khactl_*.deb' ! -path "$deb" -delete
      environment:
        deb: "/opt/khactl/release/{{ khactl_package | basename }}"
        only_look: "{{ ansible_check_mode | ternary('yes', 'no') }}"
        DEBIAN_FRONTEND: noninteractive
      register: khactl_deb_installed
      changed_when: khactl_deb_installed.stdout | length > 0
      check_mode: false
      when: khactl_package is search('\.deb$')

    # dnf needs its repositories even if no dependency is missing, and does not replace another build of the same version.
    - name: Install the RPM unless this build is already installed
      khactl.cluster.sh:
        cmd: |
          set -e
          file=/opt/khactl/release/{{ khactl_package | basename | quote }}
          build() { rpm --query --queryformat '%{SHA256HEADER}' "$@" 2>/dev/null; }
          if installed="$(build khactl)" && [ "$installed" = "$(build --package "$file")" ]; then exit; fi
          echo "it is not installed"
          if {{ ansible_check_mode | ternary('true', 'false') }}; then exit; fi
          if [ "$(rpm --query khactl)" = "$(rpm --query --package "$file")" ]; then set -- --reinstall; else set -- --upgrade --oldpackage; fi
          rpm "$@" "$file" || dnf --assumeyes --setopt install_weak_deps=False install "$file"
          [ "$(build khactl)" = "$(build --package "$file")" ]
          find /opt/khactl/release -maxdepth 1 -name 'khactl-*.rpm' ! -path "$file" -delete
      register: khactl_rpm_installed
      changed_when: khactl_rpm_installed.stdout | length > 0
      check_mode: false
      when: khactl_package is search('\.rpm$')

- name: Install from the hosts' repositories
  when:
    - khactl_package | length == 0
    - khactl_package_name | length > 0
  block:
    - name: Identify the package manager
      ansible.builtin.setup:
        gather_subset: ["!all", "!min", pkg_mgr]

    - name: Install with apt
      ansible.builtin.apt:
        name: "{{ khactl_package_name }}"
        install_recommends: false
        update_cache: true
      when: ansible_facts.pkg_mgr == 'apt'

    - name: Install with dnf
      ansible.builtin.dnf:
        name: "{{ khactl_package_name | replace('=', '-') }}"
        allow_downgrade: true
        install_weak_deps: false
        update_cache: true
      when: ansible_facts.pkg_mgr != 'apt'

- name: Install from a tarball
  when: khactl_package is search('\.tar\.gz$')
  vars:
    khactl_version_folder: "{{ khactl_package | basename | regex_replace('-linux-[a-z0-9]+\\.tar\\.gz$', '') }}"
    # Two builds may have the same version.
    khactl_installed_mark: "installed-{{ khactl_package_found.stat.checksum }}"
  block:
    - name: Identify the build
      ansible.builtin.stat:
        path: "{{ khactl_package }}"
      delegate_to: localhost
      become: false
      run_once: true
      register: khactl_package_found

    # Again unless it was installed: an interrupted run may have left a part of it.
    - name: Unpack the tarball
      ansible.builtin.unarchive:
        src: "{{ khactl_package }}"
        dest: /opt/khactl/release
        owner: root
        group: root
        creates: "/opt/khactl/release/{{ khactl_version_folder }}/{{ khactl_installed_mark }}"
      register: khactl_unpacked
      when: not (ansible_check_mode and khactl_release is changed)

    # Its mark says that the script came to its end, and the program that no other version came after it.
    - name: Compare it with the installed build
      ansible.builtin.command:
        argv: [sh, -c, 'test -e "$0" && cmp -s usr/bin/khad /usr/local/bin/khad', "{{ khactl_installed_mark }}"]
        chdir: "/opt/khactl/release/{{ khactl_version_folder }}"
      register: khactl_tarball_seen
      changed_when: false
      failed_when: false
      check_mode: false
      when: not (ansible_check_mode and (khactl_release is changed or khactl_unpacked is changed))

    - name: Run its install script
      ansible.builtin.command:
        argv: [sh, -c, 'rm -f installed* && ./install.sh && touch "$0"', "{{ khactl_installed_mark }}"]
        # Check mode has not unpacked it.
        chdir: "/opt/khactl/release/{{ '' if ansible_check_mode else khactl_version_folder }}"
      register: khactl_tarball_installed
      changed_when: true
      when:
        - khactl_tarball_seen is not skipped
        - khactl_tarball_seen.rc | default(1) != 0

    - name: Check that nothing is mounted where files are deleted
      ansible.builtin.import_tasks: refuse_mounts.yml
      when:
        - khactl_tarball_installed is changed
        - not ansible_check_mode

    - name: Remove earlier versions
      ansible.builtin.command:
        argv:
          - find
          - /opt/khactl/release
          - -mindepth
          - "1"
          - -maxdepth
          - "1"
          - -type
          - d
          - -name
          - khactl-*
          - "!"
          - -name
          - "{{ khactl_version_folder }}"
          - -exec
          - rm
          - -rf
          - "{}"
          - +
      changed_when: true
      when:
        - khactl_tarball_installed is changed
        - not ansible_check_mode
