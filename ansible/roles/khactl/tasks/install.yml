---
- name: Protect the spec of an earlier run
  ansible.builtin.import_tasks: protect_spec.yml

- name: Configure the agent's identity
  ansible.builtin.include_tasks: identity.yml
  when: not khactl_has.configured

- name: Install the package
  ansible.builtin.include_tasks: package.yml
  when: khactl_has.member | length == 0

# On all of them at once, khavip would be replaced on all of them at once.
- name: Show how to upgrade a member
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }} is a member and keeps khactl {{ khactl_has.member }}: the playbook khactl.cluster.upgrade_agent installs
      {{ khactl_version }} one host at a time"
  when:
    - khactl_has.member | length > 0
    - khactl_version not in ['', khactl_has.member]

- name: Choose the defaults that only a new cluster gets
  ansible.builtin.include_tasks: kept_settings.yml
  when: khactl_nodes_enabled | bool

- name: Review the spec before any member is changed
  ansible.builtin.include_tasks: review.yml
  when:
    - khactl_applies_spec | default(false) | bool
    - khactl_has.member | length > 0

- name: Open the firewall
  ansible.builtin.include_tasks: firewalld.yml
  vars:
    khactl_firewalld_services: "{{ ['khactl'] + (['khactl-node'] if khactl_role != 'witness'
      and (khactl_spec_whole.spec.nodes is defined or khactl_control_plane_nodes | bool) else []) }}"
  when: khactl_firewalld_zone | length > 0

- name: Copy the files of the registries and the proxy
  ansible.builtin.include_tasks: pull_files.yml
  when: khactl_nodes_enabled | bool

- name: Set up the fence agents
  ansible.builtin.include_tasks: fencing.yml
  when: khactl_fence_devices | length > 0

- name: Store the spec
  ansible.builtin.include_tasks: write_spec.yml
  when:
    - khactl_has.spec != khactl_spec_text | hash('sha256')
    - khactl_has.folder or not ansible_check_mode

- name: Start the agent and the shutdown service
  ansible.builtin.systemd_service:
    name: "{{ item }}"
    enabled: true
    state: started
  loop:
    - khactl-shutdown.service
    - khad.service
  when:
    - not khactl_has.enabled
    - khactl_has.runs or not ansible_check_mode

- name: Prepare the node agent
  ansible.builtin.include_tasks: node_agent.yml
  when:
    - khactl_spec_whole.spec.nodes is defined
    - khactl_role != 'witness'

- name: Set up FRR to announce the VIP
  ansible.builtin.include_tasks: frr.yml
  when:
    - khactl_frr_neighbors | length > 0
    - khactl_role != 'witness'
