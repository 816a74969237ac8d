---
# The command returns at once. The cluster then drains and updates the nodes in turn.
- name: Move the node to its pool
  ansible.builtin.command:
    argv: "{{ ['khactl', 'node', 'move', khactl_host_name] + (['--pool=' ~ khactl_pool] if khactl_pool else ['--no-pool']) }}"
  delegate_to: "{{ khactl_via }}"
  changed_when: true
  throttle: 1

- name: Show the move that check mode omits
  ansible.builtin.debug:
    msg: "{{ khactl_host_name }} would move to {{ 'the pool ' ~ khactl_pool if khactl_pool else 'no pool' }}"
  changed_when: true
  when: ansible_check_mode
