---
# Every host is asked, because this host's own agent may be the one that does not run.
# A version that a member reports is never refused: an unreleased build has the last release's version, and a higher level.
- name: Read the cluster's feature level
  khactl.cluster.sh:
    cmd: |
      status=$(khactl -o json status || true)
      printf '%s\n' "$status" | grep -Eq '^  "feature_level": [7-9]' &&
        ! printf '%s\n' "$status" | grep -Fq '"version": "{{ khactl_version }}"'
  delegate_to: "{{ item }}"
  loop: "{{ groups['khactl_hosts'] }}"
  register: khactl_raised
  changed_when: false
  failed_when: false
  check_mode: false
  ignore_unreachable: true
  when: khactl_version is version('0.8.0', '<')

- name: Refuse a downgrade below the cluster's feature level
  ansible.builtin.assert:
    that: 0 not in khactl_raised.results | map(attribute='rc', default=1)
    fail_msg: "khactl {{ khactl_version }} cannot run in this cluster: its feature level has been raised, which requires a later version"
    quiet: true
