---
# A token for each host, for that host alone, and never on a command line or in a log. A join that was interrupted goes on, so that
# its journal comes to an end.
- name: Get a token for this host
  ansible.builtin.command:
    argv:
      - khactl
      - -o
      - json
      - token
      - create
      - --uses
      - "1"
      - --ttl
      - "{{ khactl_token_ttl }}"
      - --role
      - "{{ khactl_role }}"
      - --host
      - "{{ khactl_host_name }}"
  delegate_to: "{{ khactl_founder }}"
  register: khactl_token
  changed_when: true
  failed_when: false
  no_log: true
  when: "'join' in khactl_begun or not khactl_is_member and inventory_hostname != khactl_founder"

- name: Show why there is no token
  ansible.builtin.assert:
    that: khactl_token.rc | default(1) == 0
    fail_msg: "{{ khactl_token.stderr_lines | default([khactl_token.msg | default('')], true) }}"
    quiet: true
  when: khactl_token is not skipped

# The host that founds the cluster follows that to its end meanwhile: what holds it up holds up the others.
- name: Join
  ansible.builtin.command:
    argv: "{{ khactl_init is skipped | ternary(khactl_enter, khactl_follow) }}"
    stdin: "{{ (khactl_token.stdout | from_json).token if khactl_init is skipped else '' }}"
  vars:
    khactl_founder_address: "{{ hostvars[khactl_founder].khactl_self.address }}"
    khactl_enter:
      - sh
      - -c
      - IFS= read -r KHACTL_TOKEN && export KHACTL_TOKEN && exec khactl join "$0" --timeout "$1"
      - "{{ khactl_founder_address is search(':') | ternary('[' ~ khactl_founder_address ~ ']', khactl_founder_address) }}:9443"
      - "{{ khactl_timeout_seconds }}s"
    khactl_follow: [khactl, init, -f, /etc/khactl/cluster.yaml, --timeout, "{{ khactl_timeout_seconds }}s"]
  register: khactl_join
  changed_when: true
  failed_when: false
  no_log: true
  when: khactl_token is not skipped or khactl_init is not skipped

# The agent may have brought an interrupted join, or the founding, to its end before it was asked (KHA2002).
- name: Show why a host could not join
  ansible.builtin.assert:
    that: khactl_join.rc == 0 or ('join' in khactl_begun or khactl_init is not skipped) and 'KHA2002' in khactl_join.stderr
    # The last thing that it waited for says more than that it waited for too long.
    fail_msg: "{{ khactl_join.stdout_lines | select('search', ': waiting: ') | list | last | default('') }} {{ khactl_join.stderr }}"
    quiet: true
  when:
    - khactl_join is not skipped
    - khactl_join.rc is defined
