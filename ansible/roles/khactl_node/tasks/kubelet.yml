---
# Replacing the kubelet of a running node needs a drain, so a node that has joined keeps its binaries until upgrade.yml runs.
- name: Install the kubelet and kubeadm
  ansible.builtin.include_tasks: binaries.yml
  vars:
    khactl_node_destination: /usr/local/bin
  when: not khactl_node_facts.joined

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
