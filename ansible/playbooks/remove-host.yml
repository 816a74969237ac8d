---
# Takes one host out of its cluster and cleans it: -e khactl_leaving=cp3, its name in the inventory. A host that is
# reached leaves in order; one that is not is removed for good by the others. What would lower the number of
# losses that the cluster bears is refused with the numbers, unless -e khactl_force=true. Its logs go too, unless
# -e khactl_keep_logs=true. -e khactl_powered_off=true confirms that the host is off, so that its
# stateful Pods can start elsewhere.
#
# In plays that reach for the host that goes an unreachable one is no error, so these have no any_errors_fatal, which would
# make it one again.
- name: Identify the host to remove
  hosts: khactl_hosts
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Require the host's name
      ansible.builtin.assert:
        that: khactl_leaving | default('') in groups['khactl_hosts']
        fail_msg: "specify the host to remove: pass -e khactl_leaving=NAME with one of {{ groups['khactl_hosts'] | join(', ') }}"
        quiet: true
      run_once: true

- name: Prepare the remaining hosts
  hosts: "khactl_hosts:!{{ khactl_leaving | default('none') }}"
  gather_facts: false
  become: true
  any_errors_fatal: true
  environment: &environment
    # sudo may leave out /usr/local/bin, where the tarball installs.
    PATH: /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
    KHACTL_CONTEXT: ""
  tasks:
    # One that is down would end the run when the others have given it their turn.
    - name: Connect to every host
      khactl.cluster.sh:
        cmd: ":"
      changed_when: false
      check_mode: false

    - name: Acquire the lock
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: take_turn

    - name: Query the cluster status
      khactl.cluster.sh: &status
        cmd: khactl -o json status
      register: khactl_ours
      changed_when: false
      failed_when: false
      check_mode: false
      run_once: true

- name: Remove the host gracefully
  hosts: "{{ khactl_leaving | default('none') }}"
  gather_facts: false
  become: true
  ignore_unreachable: true
  environment: *environment
  tasks:
    - name: Leave the cluster and report errors
      block:
        - name: Query the host's cluster status
          khactl.cluster.sh: *status
          register: khactl_its
          changed_when: false
          failed_when: false
          check_mode: false

        # Its address may be another cluster's by now. The name may be the same.
        - name: Refuse a host of another cluster
          ansible.builtin.assert:
            that: khactl_cluster_ids | length < 2
            fail_msg: "{{ khactl_leaving }} belongs to a different cluster than the other hosts: {{ khactl_cluster_ids | join(' and ') }}. Nothing was changed"
            quiet: true
          vars:
            khactl_other: "{{ (groups['khactl_hosts'] | difference([khactl_leaving]) + [khactl_leaving]) | first }}"
            khactl_asked: "{{ [khactl_its, hostvars[khactl_other].khactl_ours | default({})] }}"
            khactl_cluster_ids: "{{ khactl_asked | selectattr('rc', 'defined') | selectattr('rc', 'equalto', 0) | map(attribute='stdout') | map('from_json')
              | map(attribute='cluster_id', default='') | select | unique }}"

        - name: Leave the cluster
          ansible.builtin.command:
            cmd: "khactl leave --yes{{ ' --force' if khactl_force | default(false) | bool else '' }}"
          register: khactl_left
          changed_when: khactl_left.rc == 0
          # The cluster's own refusals (KHA208x) are final. Else the others remove it, who judge anew: it is no member any more, as an
          # earlier run came this far; its agent does not run, or does not reach them; or its system is a new one, where there is
          # no khactl (ENOENT).
          failed_when: >-
            khactl_left.rc != 0 and ('KHA208' in khactl_left.stderr or 'KHA' not in khactl_left.stderr)
            and not (khactl_left.rc == 2 and khactl_left.stderr == '')
      rescue:
        - name: Release the lock on the remaining hosts
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: end_turn
          loop: "{{ groups['khactl_hosts'] | difference([khactl_leaving]) }}"
          loop_control:
            loop_var: khactl_turn_at

        - name: Show why the host could not leave
          ansible.builtin.fail:
            msg: "{{ ansible_failed_result.stderr_lines | default([ansible_failed_result.msg], true) }}"

- name: Remove the host from the membership
  hosts: "khactl_hosts:!{{ khactl_leaving | default('none') }}"
  gather_facts: false
  become: true
  any_errors_fatal: true
  environment: *environment
  vars:
    khactl_name: "{{ hostvars[khactl_leaving].khactl_host_name | default(hostvars[khactl_leaving].inventory_hostname_short) }}"
  tasks:
    - name: Remove the host if it is still a member
      block:
        - name: List the members
          khactl.cluster.sh: *status
          register: khactl_status
          changed_when: false
          check_mode: false
          run_once: true

        - name: Refuse a host that may be a member under another name
          ansible.builtin.assert:
            that: khactl_name in khactl_members or khactl_members | difference(khactl_named) | length == 0
            fail_msg: "the cluster has no host {{ khactl_name }}; its hosts are {{ khactl_members | join(', ') }}: set khactl_host_name to the right one"
            quiet: true
          vars:
            khactl_members: "{{ (khactl_status.stdout | from_json).hosts | map(attribute='name') | list }}"
            khactl_named: >-
              {{ groups['khactl_hosts'] | map('regex_replace', '[.].*', '') | list
              + groups['khactl_hosts'] | map('extract', hostvars) | map(attribute='khactl_host_name', default='') | list }}
          run_once: true

        - name: Remove a host that could not leave
          ansible.builtin.command:
            argv: "{{ ['khactl', 'remove', khactl_name, '--yes']
              + (['--force'] if khactl_force | default(false) | bool else [])
              + (['--powered-off'] if khactl_powered_off | default(false) | bool else []) }}"
          changed_when: true
          run_once: true
          when: khactl_name in (khactl_status.stdout | from_json).hosts | map(attribute='name')
      always:
        - name: Release the lock
          ansible.builtin.include_role:
            name: khactl.cluster.khactl
            tasks_from: end_turn

    - name: Show the next step
      ansible.builtin.debug:
        msg: "remove {{ khactl_leaving }} from the inventory, or the playbooks khactl.cluster.site and khactl.cluster.add_host will join it again"
      run_once: true

- name: Clean the host
  hosts: "{{ khactl_leaving | default('none') }}"
  gather_facts: false
  become: true
  ignore_unreachable: true
  environment: *environment
  tasks:
    - name: Run the cleanup tasks
      ansible.builtin.include_role:
        name: khactl.cluster.khactl
        tasks_from: clean
      vars:
        # The others have forgotten it; one whose agent does not run has not heard of that.
        khactl_ends: true
