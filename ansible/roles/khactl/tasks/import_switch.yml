---
# No host is a member, so kubeadm's etcd has every write. An earlier snapshot is never reused: the cluster may have served since.
- name: Restart the control plane that an interrupted run stopped
  ansible.builtin.include_tasks: import_steps.yml
  vars:
    khactl_steps: [restart, await_restart]
  when: khactl_import.stopped | length > 0

- name: Copy the bundle to the host that imports
  ansible.builtin.include_tasks: bundle.yml
  when: inventory_hostname == khactl_founder

- name: Run the preflight checks
  ansible.builtin.include_tasks: preflight.yml
  vars:
    # The old control plane, its ports and its VIP. `init` and `join` check them again.
    khactl_preflight_expected: "{{ ['KHA1025', 'KHA1105', 'KHA1140', 'KHA1020', 'KHA1136', 'KHA4312', 'KHA4313', 'KHA4868']
      + (['KHA1143'] if khactl_import_stop else []) }}"

- name: Read each host's settings
  ansible.builtin.include_tasks: import_steps.yml
  vars:
    khactl_steps: [prepare, describe]

- name: Record the first host's settings
  ansible.builtin.set_fact:
    khactl_import_facts: "{{ khactl_import_facts | combine({'first_settings': hostvars[khactl_founder].khactl_step_result.stdout_lines | join(' ')}) }}"

- name: Check the running cluster
  ansible.builtin.include_tasks: import_steps.yml
  vars:
    khactl_steps: [check]

- name: Show what the import carries over and drops
  ansible.builtin.debug:
    msg: "{{ khactl_step_result.stdout_lines + ['The complete spec is /var/lib/khactl-import/imported.yaml on ' ~ inventory_hostname] }}"
  when: inventory_hostname == khactl_founder

- name: Show what the import drops from the other hosts
  ansible.builtin.debug:
    msg: "{{ khactl_step_result.stdout_lines }}"
  when: inventory_hostname != khactl_founder and khactl_step_result.stdout_lines | length > 0

- name: Switch to khactl
  ansible.builtin.include_tasks: import_steps.yml
  vars:
    khactl_steps: [stop_api, snapshot, stop_etcd, import]
    khactl_steps_may_fail: true
  when: not khactl_import_dry_run | default(false) | bool

- name: Record the outcome
  ansible.builtin.set_fact:
    khactl_import_errors: "{{ khactl_step_errors }}"

- name: Handle a failed switch
  when: khactl_import_errors | length > 0
  block:
    - name: Check whether khactl has taken over
      ansible.builtin.include_tasks: import_steps.yml
      vars:
        khactl_steps: [inspect]
        khactl_steps_may_fail: true

    - name: Record whether kubeadm's data is still current
      ansible.builtin.set_fact:
        khactl_can_restart: "{{ khactl_answer.rc | default(1) == 0 and (khactl_answer.stdout_lines | last | from_json).idle }}"
      vars:
        khactl_answer: "{{ hostvars[khactl_founder].khactl_step_result }}"

    - name: Restart kubeadm's control plane
      ansible.builtin.include_tasks: import_steps.yml
      vars:
        khactl_steps: [restart, await_restart]
        khactl_steps_may_fail: true
      when: khactl_can_restart

    - name: Show why the import failed
      ansible.builtin.fail:
        msg: "{{ khactl_import_errors + khactl_step_errors + [khactl_restarted if khactl_can_restart and not khactl_step_errors else khactl_down] }}"
      vars:
        khactl_restarted: kubeadm's control plane is running again, with all its data. Fix the cause, then rerun the playbook.
        khactl_down: The API may be down. Fix the cause and rerun the playbook, or run khactl.cluster.rollback_import.
