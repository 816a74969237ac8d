---
- name: Wait until all hosts are ready and one holds the VIP
  khactl.cluster.sh:
    cmd: khactl -o json status
  register: khactl_end
  changed_when: false
  # The last task judges, once the reasons are shown.
  ignore_errors: true
  check_mode: false
  delegate_to: "{{ khactl_founder }}"
  run_once: true
  vars:
    khactl_told: "{{ (khactl_end.stdout | from_json) if khactl_end.rc | default(1) == 0 else {} }}"
    khactl_names: "{{ khactl_hosts_wanted | map(attribute='name') | list }}"
    khactl_ready: "{{ khactl_told.hosts | default([]) | selectattr('state', 'equalto', 'ready') | map(attribute='name') | list }}"
  until:
    - khactl_names | difference(khactl_ready) | length == 0
    - khactl_vip_addresses | length == 0 or (khactl_told.vip.holder | default('', true)) | length > 0
  retries: "{{ khactl_timeout_seconds }}"
  delay: 1
  when: not ansible_check_mode

- name: Show the cluster's problems
  ansible.builtin.debug:
    msg: "{{ item.code }} {{ item.host }}: {{ item.text }}; try: {{ item.advice }}"
  loop: "{{ (khactl_end.stdout | from_json).problems | default([]) if khactl_end.rc | default(1) == 0 else [] }}"
  loop_control:
    label: "{{ item.code }}"
  run_once: true

- name: Fail if the cluster is not ready
  ansible.builtin.assert:
    that: khactl_end is not failed and khactl_end is reachable
    fail_msg: "not all hosts are ready, or no host holds the VIP, after {{ khactl_timeout_seconds }} s: {{ khactl_end.stdout_lines
      | default([], true) | join(' ') if khactl_end.rc | default(1) != 0 else 'see above, and `khactl status`' }}"
    quiet: true
  run_once: true

- name: Show how to test the cluster
  ansible.builtin.debug:
    msg: "When the playbook has finished, run `khactl check` on {{ khactl_founder }} to test the cluster, and `khactl check --failover` to test the VIP."
  run_once: true
  when: not ansible_check_mode
