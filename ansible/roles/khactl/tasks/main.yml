---
- name: Validate the inventory and connect to every host
  ansible.builtin.include_tasks: check.yml

- name: Change the hosts while holding the lock
  block:
    - name: Acquire the lock
      ansible.builtin.include_tasks: take_turn.yml

    # Who had the turn until now may have changed it.
    - name: Inspect the hosts again
      ansible.builtin.include_tasks: ask.yml

    - name: Install
      ansible.builtin.include_tasks: install.yml
      vars:
        khactl_applies_spec: "{{ khactl_apply_config }}"

    - name: Read the cluster membership
      ansible.builtin.include_tasks: look.yml

    - name: Run the preflight checks
      ansible.builtin.include_tasks: preflight.yml
      when: not khactl_is_member

    - name: Copy the bundle to the host that the others join through
      ansible.builtin.include_tasks: bundle.yml
      when: inventory_hostname == khactl_founder

    - name: Renew the lock
      khactl.cluster.sh:
        cmd: touch --no-create /run/khactl-turn
      changed_when: false

    # A founding that was interrupted goes on with the spec in force alone, and that may be what held it up.
    - name: Update the spec of an interrupted bootstrap
      ansible.builtin.include_tasks: configure.yml
      when:
        - khactl_apply_config | bool
        - "'init' in khactl_begun"

    - name: Bootstrap the cluster
      ansible.builtin.include_tasks: found.yml

    - name: Join the other hosts
      ansible.builtin.include_tasks: join.yml

    - name: Renew the lock again
      khactl.cluster.sh:
        cmd: touch --no-create /run/khactl-turn
      changed_when: false

    - name: Apply the spec
      ansible.builtin.include_tasks: configure.yml
      when: khactl_apply_config | bool

    - name: Verify cluster health
      ansible.builtin.include_tasks: verify.yml
  always:
    - name: Release the lock
      ansible.builtin.include_tasks: end_turn.yml
