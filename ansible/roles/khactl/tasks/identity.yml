---
# Before the package: its agent starts with the installation.
- name: Create the configuration directory
  ansible.builtin.file:
    path: /etc/khactl
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Write the agent's configuration
  ansible.builtin.lineinfile:
    path: /etc/khactl/khad.yaml
    regexp: "^{{ item | split(':') | first }}:"
    line: "{{ item }}"
    create: true
    owner: root
    group: root
    mode: "0644"
  loop: "{{ khactl_agent_lines }}"
  # A folder that a check only pretends to make is not there.
  when: khactl_has.folder or not ansible_check_mode

# Restarting it stops no component.
- name: Restart the agent if its configuration changed
  ansible.builtin.systemd_service:
    name: khad.service
    state: restarted
  when: khactl_has.runs
