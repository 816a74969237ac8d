---
- name: Inspect each host
  khactl.cluster.sh:
    cmd: "{{ lookup('ansible.builtin.file', role_path ~ '/files/look') }}"
  environment:
    manifest: "{{ khactl_bundle }}/manifest.json"
    nodes_manifest: "{{ khactl_nodes_bundle }}/manifest.json"
    lines: "{{ khactl_agent_lines | join('\n') }}"
  register: khactl_looked
  changed_when: false
  check_mode: false

- name: Record each host's state
  ansible.builtin.set_fact:
    khactl_has: "{{ khactl_told | combine({'inventory_name': inventory_hostname, 'arch': khactl_arches[khactl_told.machine] | default(khactl_told.machine)}) }}"
  vars:
    khactl_told: "{{ khactl_looked.stdout | from_json }}"
