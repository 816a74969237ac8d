---
# Brings khactl_package to the hosts, one after the other; the next one only when all of the cluster is well. An upgrade
# stops no component; khavip is replaced after it has handed the VIP over. The turn is one for all hosts, from the
# first to the last.
- name: Begin
  hosts: khactl_hosts
  gather_facts: false
  become: true
  any_errors_fatal: true
  environment: &environment
    # sudo may leave out /usr/local/bin, where the tarball installs.
    PATH: /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
  tasks:
    - name: Refuse to upgrade to no version
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: version

    # One that is down would end the run when the others have given it their turn.
    - name: Reach every host
      khactl.cluster.sh:
        cmd: ":"
      changed_when: false
      check_mode: false

    - name: Take the turn
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: take_turn

    # A host that was removed, or is new, gets the version with which it joins.
    - name: Ask which hosts are members
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: ask

    - name: Say who is left as it is
      ansible.builtin.debug:
        msg: "{{ inventory_hostname }} is no member of a cluster, and is left as it is: the playbook khactl.cluster.site brings khactl there"
      when: khactl_has.member | length == 0

- name: Upgrade the agents one by one
  hosts: khactl_hosts
  gather_facts: false
  become: true
  serial: 1
  any_errors_fatal: true
  environment: *environment
  tasks:
    - name: Upgrade one
      when: khactl_has.member | length > 0
      block:
        - name: Keep the turn on every host
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: keep_turn

        - name: Ask this host's own agent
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
        - name: See that all is well before
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: healthy
          when: khactl_own.rc == 0

        - name: Install the package
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: package

        - name: Run an agent that had ended
          ansible.builtin.systemd_service:
            name: khad.service
            state: started
          when: khactl_own.rc != 0

        - name: See that all is well after
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: healthy
      rescue:
        - name: End the turn on every host
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: end_turn
          loop: "{{ groups['khactl_hosts'] }}"
          loop_control:
            loop_var: khactl_turn_at

        - name: Stop here
          ansible.builtin.fail:
            msg: "{{ inventory_hostname }} is not upgraded, or the cluster is not well with it; the hosts after it were left as they are:
              {{ ansible_failed_result.msg | default('see above', true) }}"

- name: End
  hosts: khactl_hosts
  gather_facts: false
  become: true
  tasks:
    - name: End the turn
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: end_turn
