---
- name: Validate the inventory and connect to every host
  ansible.builtin.include_tasks: check.yml

- name: Restore while holding the lock
  block:
    - name: Acquire the lock
      ansible.builtin.include_tasks: take_turn.yml

    # The previous holder of the lock may have changed the hosts.
    - name: Inspect the hosts again
      ansible.builtin.include_tasks: ask.yml

    # An inventory that was copied may have another cluster's addresses.
    - name: Refuse the hosts of another cluster
      ansible.builtin.assert:
        that: khactl_found_cluster in ['', khactl_cluster_name]
        fail_msg: "{{ inventory_hostname }} belongs to the cluster {{ khactl_found_cluster }}, not to {{ khactl_cluster_name }}"
        quiet: true
      vars:
        khactl_found_cluster: "{{ (khactl_has.status or {}).cluster | default('') }}"

    - name: Install
      ansible.builtin.include_tasks: install.yml
      vars:
        khactl_restoring: true

    - name: Choose the host that restores
      ansible.builtin.include_tasks: look.yml

    - name: Copy the bundle to that host
      ansible.builtin.include_tasks: bundle.yml
      when: inventory_hostname == khactl_founder

    - name: Restore on that host
      ansible.builtin.include_tasks: restore_host.yml
      when:
        - inventory_hostname == khactl_founder
        - not ansible_check_mode
  always:
    - name: Release the lock
      ansible.builtin.include_tasks: end_turn.yml
