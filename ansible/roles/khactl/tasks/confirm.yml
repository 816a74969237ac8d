---
- name: Refuse a spec that removes, turns off or undoes something
  ansible.builtin.assert:
    that: khactl_confirm_spec | bool or khactl_skip_unconfirmed_spec | bool
    fail_msg: "{{ khactl_spec_warnings + [khactl_spec_not_confirmed] }}"
    quiet: true
  when: khactl_spec_warnings | length > 0
