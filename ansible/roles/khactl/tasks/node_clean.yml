---
# Only a node of khactl_deleted_cluster, a cluster id, is reset by force. Otherwise khanode refuses unless its cluster has removed it,
# which protects another cluster's node at the same address.
- name: Check that nothing is mounted where files are deleted
  ansible.builtin.import_tasks: refuse_mounts.yml

# A member's node agent has joined without a token.
- name: Refuse a control-plane host
  khactl.cluster.sh:
    cmd: |
      if khactl status >/dev/null 2>&1 || grep -qs '"token_id": *null' /var/lib/khactl-node/node.json; then
        echo "this is a control-plane host: remove it from khactl_managed_nodes" >&2
        exit 1
      fi
  changed_when: false
  check_mode: false

- name: Reset the node
  ansible.builtin.shell:
    cmd: |
      force=
      if [ -n "$cluster" ] && grep -qF "$cluster" /var/lib/khactl-node/node.json; then force=--force; fi
      khactl reset --yes $force {{ '' if khactl_keep_logs | bool else '--logs' }}
    removes: /etc/khactl/node
  environment:
    cluster: "{{ khactl_deleted_cluster | default('') }}"
  register: khactl_reset
  # A removed node may need a moment to learn of it.
  until: khactl_reset is not failed
  retries: 5
  delay: 3

- name: Remove the package file
  ansible.builtin.import_tasks: remove_copies.yml
