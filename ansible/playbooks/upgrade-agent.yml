---
# Brings khactl_package to the hosts, one after the other; the next one only when all of the cluster is well. An upgrade
# stops no component; khavip is replaced after it has handed the VIP over. The turn is one for all hosts, from the
# first to the last.
- name: Prepare the upgrade
  hosts: khactl_hosts
  gather_facts: false
  become: true
  any_errors_fatal: true
  environment: &environment
    # sudo may leave out /usr/local/bin, where the tarball installs.
    PATH: /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
    KHACTL_CONTEXT: ""
  tasks:
    - name: Require a target version
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: version

    # One that is down would end the run when the others have given it their turn.
    - name: Connect to every host
      khactl.cluster.sh:
        cmd: ":"
      changed_when: false
      check_mode: false

    - name: Refuse a member that runs a khad older than 0.7.0
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: old_agent

    - name: Acquire the lock
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: take_turn

    # A host that was removed, or is new, gets the version with which it joins.
    - name: Find the cluster members
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: ask

    - name: Protect the spec of an earlier run
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: protect_spec

    - name: Show the hosts that are skipped
      ansible.builtin.debug:
        msg: "{{ inventory_hostname }} is not a cluster member and is skipped: use the playbook khactl.cluster.site to install khactl on it"
      when: khactl_has.member | length == 0

- name: Upgrade the agents one at a time
  hosts: khactl_hosts
  gather_facts: false
  become: true
  serial: 1
  any_errors_fatal: true
  environment: *environment
  tasks:
    - name: Upgrade the agent
      when: khactl_has.member | length > 0
      block:
        - name: Renew the lock on every host
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: keep_turn

        - name: Query the local agent
          khactl.cluster.sh:
            cmd: khactl status
          register: khactl_own
          changed_when: false
          failed_when: false
          check_mode: false

        - name: Refuse a version that cannot read the cluster's state
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: feature_level

        # One that does not answer, perhaps by an earlier package, can only gain: it would never get a better one if it had to
        # be well before.
        - name: Verify cluster health before the upgrade
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: healthy
          when: khactl_own.rc == 0

        - name: Install the package
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: package

        - name: Start the agent if it is stopped
          ansible.builtin.systemd_service:
            name: khad.service
            state: started
          when: khactl_own.rc != 0

        - name: Verify cluster health after the upgrade
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: healthy
      rescue:
        - name: Release the lock on every host
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: end_turn
          loop: "{{ groups['khactl_hosts'] }}"
          loop_control:
            loop_var: khactl_turn_at

        - name: Stop at the first failure
          ansible.builtin.fail:
            msg: "the upgrade of {{ inventory_hostname }} failed, or the cluster is unhealthy; the remaining hosts are unchanged:
              {{ ansible_failed_result.msg | default('see above', true) }}"

- name: Finish the upgrade
  hosts: khactl_hosts
  gather_facts: false
  become: true
  environment: *environment
  tasks:
    - name: Release the lock
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: end_turn

# After the members, because a node agent may be older than they are, but not newer. No container restarts.
- name: Upgrade the node agents
  hosts: "{{ 'khactl_managed_nodes' if 'khactl_managed_nodes' in groups else '!all' }}"
  gather_facts: false
  become: true
  serial: [1, 25%]
  any_errors_fatal: true
  environment: *environment
  tasks:
    - name: Upgrade the node agent
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: node_upgrade
