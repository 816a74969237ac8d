---
# What Vagrant runs once all machines are up: the collection's own playbook, and kubectl for the client. The collection
# must be installed: ansible-galaxy collection install --force ../ansible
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

- name: Install kubectl on the client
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
