---
# Upgrades one node. The cluster and the Node may have changed while the previous nodes were upgraded.
- name: Validate the cluster again
  ansible.builtin.import_tasks: upgrade_gate.yml

- name: Inspect the Node again
  ansible.builtin.import_tasks: upgrade_read.yml

- name: Show the upgrade
  ansible.builtin.debug:
    msg: "{{ khactl_host_name }}: {{ khactl_node_state.version }} -> {{ khactl_kubernetes_version }}"
  changed_when: ansible_check_mode

- name: Upgrade the node
  when: not ansible_check_mode
  vars:
    khactl_node_cordons: "{{ khactl_node_drain | bool and not khactl_node_state.cordoned }}"
    khactl_node_uncordons: >-
      {{ khactl_node_state.mark == 'cordoned' or khactl_node_cordons and khactl_node_state.version != khactl_kubernetes_version }}
  block:
    - name: Replace the kubelet
      ansible.builtin.include_tasks: upgrade_kubelet.yml
      when: khactl_node_state.version != khactl_kubernetes_version

    - name: Wait until the Node is Ready with the new version
      khactl.cluster.sh:
        cmd: |
          {{ khactl_node_kubectl }}
          deadline=$(($(date +%s) + {{ khactl_timeout_seconds | int }}))
          while :; do
            found=$({{ khactl_node_query }}) || true
            case "$found" in "node|{{ khactl_kubernetes_version }}|True|"*) exit 0 ;; esac
            [ "$(date +%s)" -lt "$deadline" ] || break
            sleep 1
          done
          echo "the Node is not Ready with {{ khactl_kubernetes_version }} after {{ khactl_timeout_seconds }} s; see journalctl -u kubelet"
          exit 1
      delegate_to: "{{ khactl_node_api_host }}"
      changed_when: false

    - name: Remove the annotation, and uncordon the Node if the playbook cordoned it
      khactl.cluster.sh:
        cmd: |
          {{ khactl_node_kubectl }}
          kubectl patch node "$node" --type merge --patch {{ khactl_node_patch | to_json | quote }}
      vars:
        khactl_node_patch: >-
          {{ {'metadata': {'annotations': {khactl_node_annotation: none}}}
          | combine({'spec': {'unschedulable': false}} if khactl_node_uncordons else {}) }}
      delegate_to: "{{ khactl_node_api_host }}"
      changed_when: true
  rescue:
    - name: Stop at the first failure
      ansible.builtin.fail:
        msg: >-
          the upgrade of {{ inventory_hostname }} failed at "{{ ansible_failed_task.name }}". If the Node was cordoned, it stays cordoned.
          The remaining nodes are unchanged. Fix the error above and rerun to resume.
