---
# What Vagrant runs once all machines are up: the collection's own playbook, and kubectl for the client. The collection
# must be installed: ansible-galaxy collection install --force ../ansible
- name: Remove destroyed machines from the cluster, so that their replacements can join
  hosts: khactl_hosts:khactl_managed_nodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Query the cluster status
      khactl.cluster.sh:
        cmd: khactl -o json status
      register: status
      changed_when: false
      failed_when: false

    # Only a machine without khactl (exit status 127) is certain to be new.
    - name: Remove the predecessor of a new machine
      when: status.rc == 127 and member | length > 0
      delegate_to: "{{ member or inventory_hostname }}"
      vars:
        member: "{{ groups['khactl_hosts'] | map('extract', hostvars) | selectattr('status.rc', 'equalto', 0)
          | map(attribute='inventory_hostname') | first | default('') }}"
        is_node: "{{ 'khactl_managed_nodes' in group_names }}"
      block:
        - name: List the cluster's machines
          khactl.cluster.sh:
            cmd: khactl -o json {{ 'node list' if is_node else 'status' }}
          register: listed
          changed_when: false

        # The new machine answers at the address of the destroyed one, which therefore cannot be
        # fenced. Its stateful Pods (KHA4633) are released after the removal.
        - name: Remove the machine of the same name
          khactl.cluster.sh:
            cmd: |
              remove() {
                khactl remove {{ inventory_hostname }} --yes --timeout {{ khactl_timeout_seconds }}s "$@"
              }
              output=$(remove 2>&1) && exit
              echo "$output"
              echo "$output" | grep -q KHA4633 && remove --force && remove --powered-off
          throttle: 1
          changed_when: true
          when: inventory_hostname in (listed.stdout | from_json)['nodes' if is_node else 'hosts'] | map(attribute='name')

- name: Deploy the control plane
  ansible.builtin.import_playbook: khactl.cluster.site

- name: Get a kubeconfig
  hosts: khactl_hosts
  gather_facts: false
  become: true
  tasks:
    - name: Create it on the first host
      ansible.builtin.command:
        argv: [khactl, kubeconfig]
      register: kubeconfig
      changed_when: false
      run_once: true
      no_log: true

- name: Install kubectl and khactl on the client
  hosts: clients
  gather_facts: false
  become: true
  tasks:
    - name: Copy kubectl from the bundle
      ansible.builtin.copy:
        src: "{{ khactl_bundle_source }}/kubectl"
        dest: /usr/local/bin/kubectl
        owner: root
        group: root
        mode: "0755"

    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ khactl_package }}"
        dest: /opt/khactl.deb
        owner: root
        group: root
        mode: "0644"
      register: package

    # The client needs only the command line, without the package's services and users.
    - name: Unpack it
      ansible.builtin.command:
        argv: [dpkg-deb, --extract, /opt/khactl.deb, /opt/khactl]
      changed_when: package.changed

    - name: Put khactl on the path
      ansible.builtin.file:
        src: /opt/khactl/usr/bin/khactl
        dest: /usr/local/bin/khactl
        state: link

    - name: Create the kubeconfig directory
      ansible.builtin.file:
        path: /home/vagrant/.kube
        state: directory
        owner: vagrant
        group: vagrant
        mode: "0700"

    - name: Write the kubeconfig
      ansible.builtin.copy:
        content: "{{ hostvars[groups['khactl_hosts'][0]].kubeconfig.stdout }}\n"
        dest: /home/vagrant/.kube/config
        owner: vagrant
        group: vagrant
        mode: "0600"
      no_log: true

    - name: Provide the released failover-demo command
      ansible.builtin.copy:
        content: |
          #!/bin/sh
          exec khactl check --watch --kubeconfig /home/vagrant/.kube/config --request-timeout "${1:-300ms}"
        dest: /usr/local/bin/failover-demo
        owner: root
        group: root
        mode: "0755"
