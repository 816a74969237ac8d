---
# The binaries come first, so that a failed download or a wrong version evicts no Pod.
- name: Create the staging directory
  ansible.builtin.file:
    path: "{{ khactl_node_staging }}"
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Stage the binaries
  ansible.builtin.include_tasks: binaries.yml
  vars:
    khactl_node_destination: "{{ khactl_node_staging }}"

# One request sets both, so that a later run knows whether the cordon is the playbook's or an administrator's.
- name: Annotate the Node, and cordon it for the drain
  khactl.cluster.sh:
    cmd: |
      {{ khactl_node_kubectl }}
      kubectl patch node "$node" --type merge --patch {{ khactl_node_patch | to_json | quote }}
  vars:
    khactl_node_patch: >-
      {{ {'metadata': {'annotations': {khactl_node_annotation: 'cordoned' if khactl_node_uncordons else 'started'}}}
      | combine({'spec': {'unschedulable': true}} if khactl_node_cordons else {}) }}
  delegate_to: "{{ khactl_node_api_host }}"
  changed_when: true

- name: Drain the Node
  khactl.cluster.sh:
    cmd: |
      {{ khactl_node_kubectl }}
      kubectl drain "$node" --ignore-daemonsets --timeout={{ khactl_timeout_seconds | int }}s {{ khactl_node_drain_args | map('quote') | join(' ') }}
  delegate_to: "{{ khactl_node_api_host }}"
  changed_when: true
  when: khactl_node_drain | bool

# A khactl control-plane host has no static Pods, so kubeadm treats it as a worker and updates only the kubelet's configuration.
- name: Run kubeadm upgrade node
  khactl.cluster.sh:
    cmd: >-
      timeout {{ khactl_timeout_seconds | int }} {{ khactl_node_staging }}/kubeadm upgrade node --kubeconfig /etc/kubernetes/kubelet.conf
      {{ khactl_node_ignore_preflight_errors | map('quote') | map('regex_replace', '^', '--ignore-preflight-errors=') | join(' ') }} </dev/null
  changed_when: true

# The kubelet is last: a Node that reports the new version has completed the other steps. Running containers survive the restart.
- name: Install the binaries and restart the kubelet
  khactl.cluster.sh:
    cmd: |
      set -e
      for binary in {{ khactl_node_binaries | reject('equalto', 'kubelet') | join(' ') }} kubelet; do
        mv -f "{{ khactl_node_staging }}/$binary" /usr/local/bin/
      done
      rm -rf {{ khactl_node_staging }}
      systemctl restart kubelet.service
  changed_when: true
