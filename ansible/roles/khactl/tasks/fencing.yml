---
# Every member gets every node's options, because any of them may be the leader.
- name: Find the missing fence agents
  khactl.cluster.sh:
    cmd: for program in $programs; do PATH="$PATH:/usr/sbin" command -v "$program" >/dev/null || echo "$program"; done
  environment:
    programs: "{{ khactl_agents | join(' ') }} {{ 'ipmitool' if 'fence_ipmilan' in khactl_agents else '' }}"
  vars:
    khactl_agents: "{{ khactl_fence_devices.values() | map(attribute='agent') | unique | list }}"
  register: khactl_fence_missing
  changed_when: false
  check_mode: false

- name: Install the fence agents
  ansible.builtin.package:
    name: "{{ khactl_fence_packages }}"
    update_cache: true
  when:
    - khactl_fence_missing.stdout | trim | length > 0
    - not ansible_check_mode

# Through standard input, as in pull_files.yml.
- name: Write the nodes' BMC options
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('ansible.builtin.file', role_path ~ '/files/store-file') }}", sh, "{{ item.path }}", "{{ khactl_mode }}"]
    stdin: "{{ item.content }}"
    expand_argument_vars: "{{ false if ansible_version.full is version('2.16', '>=') else omit }}"
  vars:
    ansible_pipelining: true
    khactl_mode: "{{ 'check' if ansible_check_mode else 'write' }}"
  loop: "{{ khactl_fence_devices | khactl.cluster.fence_files }}"
  register: khactl_fence_files
  changed_when: khactl_fence_files.stdout | default('') == 'changed'
  check_mode: false
  no_log: true

# A later node of the same name may be another machine.
- name: Delete the options of nodes that the inventory no longer has
  khactl.cluster.sh:
    cmd: |
      for file in /etc/khactl/fencing/*.conf; do
        [ ! -e "$file" ] || printf '%s\n' "$wanted" | grep -qxF "$file" || rm -v "$file" || exit
      done
  environment:
    wanted: "{{ khactl_fence_devices | khactl.cluster.fence_files | map(attribute='path') | join('\n') }}"
  register: khactl_fence_stale
  changed_when: khactl_fence_stale.stdout | default('') | length > 0
