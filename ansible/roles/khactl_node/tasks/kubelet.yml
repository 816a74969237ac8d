---
# Replacing the kubelet of a running node needs a drain, so a node that has joined keeps its binaries.
- name: Install the kubelet and kubeadm
  when: not khactl_node_facts.joined
  block:
    - name: Copy the binaries from the control node
      ansible.builtin.copy:
        src: "{{ khactl_node_source }}/{{ item }}"
        dest: "/usr/local/bin/{{ item }}"
        owner: root
        group: root
        mode: "0755"
      loop: "{{ khactl_node_binaries }}"
      when: khactl_node_source | length > 0

    - name: Download the binaries
      ansible.builtin.get_url:
        url: "{{ khactl_node_url }}/{{ item }}"
        checksum: "sha256:{{ khactl_node_url }}/{{ item }}.sha256"
        dest: "/usr/local/bin/{{ item }}"
        owner: root
        group: root
        mode: "0755"
      loop: "{{ khactl_node_binaries }}"
      when: khactl_node_source | length == 0

    - name: Verify the kubelet's version
      khactl.cluster.sh:
        cmd: |
          found=$(kubelet --version)
          [ "$found" = "Kubernetes {{ khactl_kubernetes_version }}" ] ||
            { echo "the kubelet is '$found', and khactl_kubernetes_version is {{ khactl_kubernetes_version }}"; exit 1; }
      changed_when: false

- name: Write the kubelet's unit
  ansible.builtin.template:
    src: kubelet.service.j2
    dest: /etc/systemd/system/kubelet.service
    owner: root
    group: root
    mode: "0644"
  notify: Restart the kubelet

# A run that was interrupted has lost its notifications.
- name: Apply all settings before a join
  ansible.builtin.debug:
    msg: "{{ khactl_host_name }} is not a node yet"
  changed_when: true
  notify: [Apply the kernel settings, Restart containerd, Restart the kubelet]
  when: not khactl_node_facts.joined

- name: Apply the changes
  ansible.builtin.meta: flush_handlers
