---
# Drains, removes and resets a host of khactl_managed_nodes: -e khactl_leaving=n1, its name in the inventory. -e khactl_force=true skips
# the drain. An unreachable node is removed, and not reset. -e khactl_powered_off=true confirms that
# it is off, so that its stateful Pods can start elsewhere.
- name: Remove the node from the cluster
  hosts: khactl_hosts
  gather_facts: false
  become: true
  any_errors_fatal: true
  environment: &environment
    # sudo may leave out /usr/local/bin, where the tarball installs.
    PATH: /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
    KHACTL_CONTEXT: ""
  vars:
    khactl_name: "{{ hostvars[khactl_leaving].khactl_host_name | default(hostvars[khactl_leaving].inventory_hostname_short) }}"
  tasks:
    - name: Require the node's name
      ansible.builtin.assert:
        that: khactl_leaving | default('') in groups['khactl_managed_nodes'] | default([])
        fail_msg: "specify the node to remove: pass -e khactl_leaving=NAME with a host of the group khactl_managed_nodes"
        quiet: true
      run_once: true

    - name: Read the cluster's nodes
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: node_list

    - name: Drain and remove the node
      ansible.builtin.command:
        argv: "{{ ['khactl', 'remove', khactl_name, '--yes'] + (['--force'] if khactl_force | default(false) | bool else [])
          + (['--powered-off'] if khactl_powered_off | default(false) | bool else []) }}"
      delegate_to: "{{ khactl_via or inventory_hostname }}"
      register: khactl_removed
      changed_when: true
      run_once: true
      when: khactl_name in khactl_listed_nodes | selectattr('role', 'equalto', 'node') | map(attribute='name')

    - name: Show the result and the next step
      ansible.builtin.debug:
        msg: "{{ khactl_removed.stdout_lines | default(['nothing was removed for the name ' ~ khactl_name])
          + ['remove ' ~ khactl_leaving ~ ' from the inventory, or the playbook khactl.cluster.site will join it again'] }}"
      run_once: true

- name: Clean the node
  hosts: "{{ khactl_leaving | default('none') }}"
  gather_facts: false
  become: true
  environment: *environment
  tasks:
    - name: Connect to the node
      khactl.cluster.sh:
        cmd: ":"
      register: khactl_connection
      changed_when: false
      check_mode: false
      ignore_unreachable: true

    - name: Run the cleanup tasks
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: node_clean
      when: khactl_connection is reachable
