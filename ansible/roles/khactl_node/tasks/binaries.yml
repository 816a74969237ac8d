---
# Puts the binaries into the directory khactl_node_destination.
- name: Copy the binaries from the control node
  ansible.builtin.copy:
    src: "{{ khactl_node_source }}/{{ item }}"
    dest: "{{ khactl_node_destination }}/{{ item }}"
    owner: root
    group: root
    mode: "0755"
  loop: "{{ khactl_node_binaries }}"
  when: khactl_node_source | length > 0

- name: Download the binaries
  ansible.builtin.get_url:
    url: "{{ khactl_node_url }}/{{ item }}"
    checksum: "sha256:{{ khactl_node_url }}/{{ item }}.sha256"
    dest: "{{ khactl_node_destination }}/{{ item }}"
    owner: root
    group: root
    mode: "0755"
  loop: "{{ khactl_node_binaries }}"
  when: khactl_node_source | length == 0

- name: Verify the kubelet's version
  khactl.cluster.sh:
    cmd: |
      found=$({{ khactl_node_destination }}/kubelet --version)
      [ "$found" = "Kubernetes {{ khactl_kubernetes_version }}" ] ||
        { echo "the kubelet is '$found', and khactl_kubernetes_version is {{ khactl_kubernetes_version }}"; exit 1; }
  changed_when: false
