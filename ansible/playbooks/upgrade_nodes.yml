---
# The playbook upgrade-nodes.yml under a name that a collection's playbook can be called by.
- name: Import the playbook
  ansible.builtin.import_playbook: upgrade-nodes.yml
