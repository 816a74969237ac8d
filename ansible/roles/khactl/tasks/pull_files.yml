---
# Every member gets the files of the registries and the proxy, because any of them may apply the spec. They go through standard input:
# the copy module would stage them in the SSH user's home directory.
- name: Copy the CAs and credentials for image pulls
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('ansible.builtin.file', role_path ~ '/files/store-file') }}", sh, "{{ item.path }}", "{{ khactl_mode }}"]
    stdin: "{{ (item.content if 'content' in item else lookup('ansible.builtin.file', item.source)) | string }}"
  vars:
    ansible_pipelining: true
    khactl_mode: "{{ 'check' if ansible_check_mode else 'write' }}"
  loop: "{{ khactl_node_settings | khactl.cluster.pull_files }}"
  register: khactl_pull_files
  changed_when: khactl_pull_files.stdout | default('') == 'changed'
  failed_when: false
  check_mode: false
  no_log: true

- name: Show why a file could not be copied
  ansible.builtin.assert:
    that: khactl_copies | map(attribute='rc', default=1) | select | list | length == 0
    fail_msg: "a file was not copied to /etc/khactl/pull-files: {{ khactl_copies | map(attribute='stderr', default='') | select | join(' ') }}"
    quiet: true
  vars:
    khactl_copies: "{{ khactl_pull_files.results | default([]) }}"

- name: Delete the files that the inventory no longer has
  khactl.cluster.sh:
    cmd: |
      for file in /etc/khactl/pull-files/*; do
        [ ! -e "$file" ] || printf '%s\n' "$wanted" | grep -qxF "$file" || rm -v "$file" || exit
      done
  environment:
    wanted: "{{ khactl_node_settings | khactl.cluster.pull_files | map(attribute='path') | join('\n') }}"
  register: khactl_stale_files
  changed_when: khactl_stale_files.stdout | default('') | length > 0
