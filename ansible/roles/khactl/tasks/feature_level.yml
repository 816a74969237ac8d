---
- name: Refuse a downgrade below the cluster's feature level
  ansible.builtin.assert:
    that: (khactl_own.stdout | from_json).feature_level | default(0) == 0 or khactl_version is version('0.2.0', '>=')
    fail_msg: "khactl {{ khactl_version }} cannot run in this cluster: its feature level has been raised, which requires 0.2.0 or later"
    quiet: true
