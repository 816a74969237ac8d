---
# Nothing here changes a host.
- name: Inspect the host
  khactl.cluster.sh:
    # kubeadm removes the bootstrap file when the join has succeeded. A kubelet that was joined by hand keeps it, and has its certificate.
    cmd: |
      joined=false
      [ ! -f /etc/kubernetes/kubelet.conf ] || [ -f /etc/kubernetes/bootstrap-kubelet.conf ] || joined=true
      [ ! -f /etc/kubernetes/kubelet.conf ] || [ ! -e /var/lib/kubelet/pki/kubelet-client-current.pem ] || joined=true
      # The exit status would not tell an expired certificate from a missing openssl.
      case "$joined $(openssl x509 -checkend 0 -noout -in /var/lib/kubelet/pki/kubelet-client-current.pem 2>/dev/null)" in
        "true Certificate will expire") expired=true ;;
        *) expired=false ;;
      esac
      printf '{"joined": %s, "expired": %s, "machine": "%s", "swaps": %s, "addresses": "%s"}' "$joined" "$expired" "$(uname -m)" \
        "$(tail -n +2 /proc/swaps | wc -l)" "$(ip -o address | awk '{ printf " %s", $4 }')"
  register: khactl_node_inspection
  changed_when: false
  check_mode: false

- name: Record the host's state
  ansible.builtin.set_fact:
    khactl_node_facts: "{{ khactl_node_inspection.stdout | from_json | combine({'name': khactl_host_name}) }}"

- name: Refuse a host that cannot be a node
  ansible.builtin.assert:
    that: item.holds
    fail_msg: "{{ inventory_hostname }} {{ item.problem }}"
    quiet: true
  loop:
    - holds: "{{ groups['khactl_hosts'] | default([]) | length > 0 }}"
      problem: "has no cluster to join: the inventory needs the group khactl_hosts"
    - holds: "{{ not (khactl_node_is_control_plane and inventory_hostname in groups['khactl_workers'] | default([])) }}"
      problem: "is in both khactl_hosts and khactl_workers: remove it from khactl_workers and set khactl_control_plane_nodes"
    - holds: "{{ khactl_kubernetes_version is match('v1[.][0-9]+[.][0-9]+$') }}"
      problem: "needs khactl_kubernetes_version, such as v1.34.3: set it for the group all"
    - holds: "{{ (' ' ~ khactl_address ~ '/') in khactl_node_facts.addresses }}"
      problem: "has no address {{ khactl_address }}: set khactl_address to one of its own"
    - holds: "{{ not khactl_node_second_address or ((' ' ~ khactl_node_second_address ~ '/') in khactl_node_facts.addresses
        and (':' in khactl_node_second_address) != (':' in khactl_address)
        and khactl_node_second_address not in khactl_vip_addresses | default([]) | map('regex_replace', '/.*', '') | list) }}"
      problem: "cannot use {{ khactl_node_second_address }}: set khactl_node_second_address to its own address in the other IP family
        than {{ khactl_address }}, as `ip address` prints it"
    - holds: "{{ khactl_node_names | select('equalto', khactl_host_name) | list | length == 1 }}"
      problem: "shares the name {{ khactl_host_name }} with another host: set khactl_host_name"
    - holds: "{{ khactl_node_facts.joined or khactl_node_facts.swaps == 0 or 'Swap' in khactl_node_ignore_preflight_errors }}"
      problem: "has swap enabled, so the kubelet cannot start: turn it off, or set failSwapOn to false in spec.addons.kubelet.config
        and add Swap to khactl_node_ignore_preflight_errors"
  loop_control:
    label: "{{ item.holds }}"
  vars:
    khactl_node_names: "{{ ansible_play_hosts | map('extract', hostvars, ['khactl_node_facts', 'name']) | list }}"
