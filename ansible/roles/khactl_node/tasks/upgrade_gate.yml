---
# Refuses a version that the control plane does not allow, and chooses the host that runs kubectl. Nothing here changes a host.
- name: Read the cluster's status
  khactl.cluster.sh:
    cmd: khactl -o json status 2>/dev/null
  delegate_to: "{{ item }}"
  loop: "{{ groups['khactl_hosts'] }}"
  register: khactl_node_statuses
  changed_when: false
  failed_when: false
  check_mode: false
  ignore_unreachable: true
  run_once: true
  # A witness has no bundle.
  when: hostvars[item].khactl_role | default('') != 'witness'

# A member that knows no leader may have an outdated status.
- name: Choose a member that knows the leader
  ansible.builtin.set_fact:
    khactl_node_api_host: "{{ khactl_node_current[0][1] | default('') }}"
    khactl_node_cluster: "{{ khactl_node_current[0][0] | default({}) }}"
  vars:
    khactl_node_answers: "{{ khactl_node_statuses.results | selectattr('rc', 'defined') | selectattr('rc', 'equalto', 0) | list }}"
    khactl_node_current: >-
      {{ khactl_node_answers | map(attribute='stdout') | map('from_json') | zip(khactl_node_answers | map(attribute='item'))
      | selectattr('0.leader', 'defined') | selectattr('0.leader') | list }}

- name: Refuse a cluster that does not answer
  ansible.builtin.assert:
    that: khactl_node_api_host | length > 0
    fail_msg: "no control-plane host in khactl_hosts answers with a leader: run `khactl status` on one of them"
    quiet: true

- name: Refuse to run before the control plane's upgrade is finalized
  ansible.builtin.assert:
    that: khactl_node_cluster.upgrade is not defined
    fail_msg: >-
      the control plane's upgrade to {{ khactl_node_cluster.upgrade.to.kubernetes | default('') }} is not finalized (state:
      {{ khactl_node_cluster.upgrade.state | default('') }}), and a newer kubelet would prevent a rollback: let the upgrade finish, run
      `khactl upgrade finalize` if `khactl status` asks for it, and rerun
    quiet: true

- name: Refuse a cluster that reports no Kubernetes version
  ansible.builtin.assert:
    that: khactl_node_cluster.kubernetes_version is defined
    fail_msg: >-
      {{ khactl_node_api_host }} reports no Kubernetes version: in external mode, upgrade the nodes with the tool that runs the control plane;
      otherwise run the playbook khactl.cluster.upgrade_agent first
    quiet: true

- name: Refuse a version that does not match the control plane
  ansible.builtin.assert:
    that:
      - khactl_kubernetes_version.split('.')[:2] == khactl_node_cluster.kubernetes_version.split('.')[:2]
      - khactl_kubernetes_version[1:] is version(khactl_node_cluster.kubernetes_version[1:], '<=')
    fail_msg: >-
      khactl_kubernetes_version is {{ khactl_kubernetes_version }} for {{ inventory_hostname }}, and the cluster runs
      {{ khactl_node_cluster.kubernetes_version }}: set it to {{ khactl_node_cluster.kubernetes_version }}{{
      ', or upgrade the control plane first with `khactl upgrade apply`'
      if khactl_kubernetes_version[1:] is version(khactl_node_cluster.kubernetes_version[1:], '>') else '' }}
    quiet: true
