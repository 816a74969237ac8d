---
- name: Find missing packages
  khactl.cluster.sh:
    cmd: |
      for package in {{ khactl_node_packages | map('quote') | join(' ') }}; do
        [ "$(dpkg-query -W -f '${db:Status-Status}' "${package%%=*}" 2>/dev/null)" = installed ] ||
          rpm --query --whatprovides "$package" >/dev/null 2>&1 || echo "$package"
      done
  register: khactl_node_missing
  changed_when: false
  check_mode: false

- name: Install the runtime's packages
  when: khactl_node_missing.stdout_lines | length > 0
  block:
    - name: Identify the package manager
      ansible.builtin.setup:
        gather_subset: ["!all", "!min", pkg_mgr]

    - name: Install the missing packages
      ansible.builtin.package:
        name: "{{ khactl_node_missing.stdout_lines }}"
        install_recommends: "{{ false if ansible_facts.pkg_mgr == 'apt' else omit }}"
        update_cache: true

- name: Write the kernel settings
  ansible.builtin.template:
    src: "{{ item }}.conf.j2"
    dest: "/etc/{{ item }}.d/khactl-node.conf"
    owner: root
    group: root
    mode: "0644"
  loop: [modules-load, sysctl]
  notify: Apply the kernel settings

- name: Configure containerd
  when: khactl_node_configure_runtime | bool
  block:
    - name: Create containerd's configuration directory
      ansible.builtin.file:
        path: /etc/containerd
        state: directory
        owner: root
        group: root
        mode: "0755"

    - name: Write containerd's configuration
      ansible.builtin.template:
        src: containerd.toml.j2
        dest: /etc/containerd/config.toml
        backup: true
        owner: root
        group: root
        mode: "0644"
      notify: Restart containerd

    # Flannel and others delegate to the reference plugins. Copies, because CNI installers overwrite files in this directory.
    - name: Provide the reference CNI plugins
      khactl.cluster.sh:
        cmd: |
          set -e
          for plugin in /usr/lib/cni/* /usr/libexec/cni/*; do
            [ -f "$plugin" ] && [ ! -e "/opt/cni/bin/${plugin##*/}" ] || continue
            install -D -t /opt/cni/bin "$plugin"
            echo "$plugin"
          done
      register: khactl_node_plugins
      changed_when: khactl_node_plugins.stdout | default('') | length > 0
