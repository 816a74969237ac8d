---
# Run again it goes on where it stopped, so an interrupted one is simply repeated. The agent may have brought it to its end since it was
# asked what it is at (KHA2002). Its end is waited for beside the joins: the others need not wait for the first API server.
- name: Bootstrap the cluster, or resume the bootstrap
  ansible.builtin.command:
    argv: [khactl, init, -f, /etc/khactl/cluster.yaml, --no-wait, --timeout, "{{ khactl_timeout_seconds }}s"]
  register: khactl_init
  changed_when: true
  failed_when: khactl_init.rc != 0 and not ('init' in khactl_begun and 'KHA2002' in khactl_init.stderr)
  when:
    - khactl_found | bool
    - inventory_hostname == khactl_founder
    - not khactl_is_member or 'init' in khactl_begun
