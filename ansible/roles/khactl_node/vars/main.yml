---
khactl_node_role_label: node-role.kubernetes.io/control-plane
khactl_node_is_control_plane: "{{ inventory_hostname in groups['khactl_hosts'] | default([]) }}"
khactl_node_binaries: "{{ ['kubelet', 'kubeadm'] + (['kubectl'] if khactl_node_is_control_plane else []) }}"
khactl_node_arches:
  x86_64: amd64
  aarch64: arm64
khactl_node_url: "{{ khactl_node_mirror }}/release/{{ khactl_kubernetes_version }}/bin/linux/{{ khactl_node_arches[khactl_node_facts.machine] }}"
# Without --node-ip, the kubelet of the VIP's holder may register the VIP as its address.
khactl_node_flags: >-
  {{ ['--node-ip=' ~ [khactl_address, khactl_node_second_address] | select | join(',')]
  + (['--register-with-taints=' ~ khactl_node_role_label ~ ':NoSchedule'] if khactl_node_is_control_plane else [])
  + khactl_node_kubelet_args }}
# The hosts of this run that have not joined yet.
khactl_node_joining: "{{ ansible_play_hosts | map('extract', hostvars, 'khactl_node_facts') | rejectattr('joined') | list }}"
# Those whose kubelet's client certificate has expired.
khactl_node_renewing: "{{ ansible_play_hosts | map('extract', hostvars, 'khactl_node_facts') | selectattr('expired') | list }}"
# On the file system of /usr/local/bin, so that a rename replaces each binary.
khactl_node_staging: /usr/local/bin/.khactl-upgrade
# Marks a Node whose upgrade is unfinished. The value is `cordoned` if the playbook cordoned the Node, and otherwise `started`.
khactl_node_annotation: khactl.io/node-upgrade
# The start of a script that runs kubectl on khactl_node_api_host. The administrator's credentials stay on that host.
khactl_node_kubectl: |
  set -e
  kubectl() { khactl kubectl --cache-dir= --request-timeout=30s "$@"; }
  node={{ khactl_host_name | quote }}
khactl_node_query_fields:
  - node
  - "{.status.nodeInfo.kubeletVersion}"
  - '{.status.conditions[?(@.type=="Ready")].status}'
  - "{.spec.unschedulable}"
  - '{.metadata.annotations.khactl\.io/node-upgrade}'
  - "{.status.nodeInfo.containerRuntimeVersion}"
# Prints those fields on one line, separated by `|`.
khactl_node_query: kubectl get node "$node" -o jsonpath={{ khactl_node_query_fields | join('|') | quote }}
khactl_node_created: "{{ khactl_node_token.stdout | from_json }}"
# A discovery file also works where anonymous requests are disabled.
khactl_node_discovery: "{{ khactl_node_created.discovery_kubeconfig | from_json }}"
khactl_node_endpoint: >-
  {{ khactl_node_discovery.clusters[0].cluster.server | replace('https://', '') }}
