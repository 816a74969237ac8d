---
- name: Connect to every node and inspect it
  ansible.builtin.include_tasks: ask.yml

- name: Read the cluster's nodes
  ansible.builtin.include_tasks: node_list.yml

- name: Check the package to install
  ansible.builtin.include_tasks: version.yml
  when: khactl_package | length > 0

- name: Refuse a host that cannot be a node
  ansible.builtin.assert:
    that: item.holds
    fail_msg: "{{ inventory_hostname }} {{ item.problem }}"
    quiet: true
  loop:
    - holds: "{{ khactl_has.member | length == 0 }}"
      problem: "is a control-plane host: remove it from khactl_managed_nodes"
    - holds: "{{ (' ' ~ khactl_address ~ '/') in khactl_has.addresses }}"
      problem: "has no address {{ khactl_address }}: set khactl_address to one of its own"
    - holds: "{{ khactl_has.khanode or khactl_package | length > 0 or khactl_package_name | length > 0 }}"
      problem: "has no node agent: set khactl_package or khactl_package_name for the group all"
    - holds: "{{ khactl_has.node or khactl_package_arch in ['', khactl_has.arch] }}"
      problem: "has the architecture {{ khactl_has.arch }}, but khactl_package is for {{ khactl_package_arch }}"
    - holds: "{{ khactl_recorded in ['', khactl_host_name] }}"
      problem: "has the address of the node {{ khactl_recorded }}: set khactl_host_name to that name, or remove that node"
  loop_control:
    label: "{{ item.holds }}"
  vars:
    khactl_recorded: "{{ khactl_listed_nodes | selectattr('address', 'equalto', khactl_address) | map(attribute='name') | first | default('') }}"

- name: Configure the agent's identity
  ansible.builtin.include_tasks: identity.yml
  when: not khactl_has.configured

# Only the playbook upgrade_agent upgrades a node that has joined.
- name: Install the package
  ansible.builtin.include_tasks: package.yml
  when: not (khactl_has.node and khactl_has.khanode)

- name: Open the firewall
  ansible.builtin.include_tasks: firewalld.yml
  vars:
    khactl_firewalld_services: [khactl-node]
  when: khactl_firewalld_zone | length > 0

- name: Prepare the node agent
  ansible.builtin.include_tasks: node_agent.yml

# Without khactl_pool, a node stays where it is.
- name: Move a node that is in another pool
  ansible.builtin.include_tasks: node_pool.yml
  when:
    - khactl_pool is defined
    - khactl_listed_nodes | selectattr('name', 'equalto', khactl_host_name) | map(attribute='pool', default='')
      | reject('equalto', khactl_pool | default('', true) | string) | list | length > 0

# A node that the cluster does not list at this address joins again, which keeps its containers.
- name: Join the node
  when:
    - not (khactl_has.node and khactl_is_listed)
    - not ansible_check_mode
  block:
    - name: Get a token for this node
      ansible.builtin.command:
        argv: "{{ khactl_create + (['--pool=' ~ khactl_pool] if khactl_pool | default('') else []) }}"
      vars:
        khactl_create: [khactl, token, create, --role, node, --ttl, "{{ khactl_token_ttl }}", --host, "{{ khactl_host_name }}", --print-join-command]
      delegate_to: "{{ khactl_via }}"
      register: khactl_token
      changed_when: true
      failed_when: false
      no_log: true

    - name: Show why there is no token
      ansible.builtin.assert:
        that: khactl_token.rc | default(1) == 0
        fail_msg: "{{ khactl_token.stderr_lines | default([khactl_token.msg | default('')], true) }}"
        quiet: true

    # The input is `khactl join ADDRESS --token TOKEN`. The token must not appear on a command line.
    - name: Run khactl join
      ansible.builtin.command:
        argv:
          - sh
          - -c
          - read -r _ _ member _ KHACTL_TOKEN && export KHACTL_TOKEN && exec khactl join "$member" --timeout "$0"
          - "{{ khactl_timeout_seconds }}s"
        stdin: "{{ khactl_token.stdout | replace(\"'\", '') }}"
      register: khactl_join
      changed_when: true
      failed_when: false
      no_log: true

    - name: Show why a node could not join
      ansible.builtin.assert:
        that: khactl_join.rc | default(1) == 0
        fail_msg: "{{ khactl_join.stdout_lines | default([]) + khactl_join.stderr_lines | default([khactl_join.msg | default('')], true) }}"
        quiet: true

    - name: Show the warnings of the join
      ansible.builtin.debug:
        msg: "{{ khactl_join_warnings }}"
      vars:
        khactl_join_warnings: "{{ (khactl_join.stdout_lines + khactl_join.stderr_lines) | select('search', 'warning: ') | list }}"
      when: khactl_join_warnings | length > 0
