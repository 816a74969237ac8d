---
# All but the founder get the bundle from it as they join, and each tries its way to all the others.
- name: Run khactl preflight
  ansible.builtin.command:
    argv: "{{ ['khactl', '-o', 'json', 'preflight', '-f', khactl_spec_seen] + khactl_preflight_join + khactl_preflight_peers }}"
    stdin: "{{ khactl_spec_text }}"
  no_log: true
  vars:
    ansible_pipelining: true
    khactl_preflight_join: "{{ [] if inventory_hostname == khactl_founder else ['--join'] }}"
    khactl_preflight_peers: >-
      {{ khactl_hosts_wanted | rejectattr('inventory_name', 'equalto', inventory_hostname) | map(attribute='address')
      | map('regex_replace', '^', '--peer=') | list }}
  register: khactl_preflight
  changed_when: false
  failed_when: false
  check_mode: false
  when: khactl_has.runs or not ansible_check_mode

# A bundle that is not there yet is no fault of a host that gets it by this run: one from the machine that runs Ansible or
# from the release site, the others from that one.
- name: Evaluate the preflight results
  ansible.builtin.set_fact:
    khactl_found_here: >-
      {{ khactl_preflight | khactl.cluster.preflight_judged([khactl_pending, khactl_not_copied, khactl_not_needed, khactl_preflight_expected | default([])]
      | flatten, ['KHA4312', 'KHA4313'] if khactl_ranges_are_new | bool else []) }}
  vars:
    # A joining host only warns of an overlap. Until the cluster exists, its ranges can still be chosen.
    khactl_ranges_are_new: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('khactl_has.member') | list | length == 0
      and not khactl_restoring | default(false) }}"
    khactl_pending: "{{ (khactl_missing if khactl_has.manifest | length == 0 else khactl_half) + (['KHA4000'] if khactl_nodes_pending else []) }}"
    khactl_nodes_pending: "{{ khactl_pool_bundles | length > 0
      or khactl_bundle_kinds.nodes.wanted and (khactl_bundle_kinds.nodes.is_directory or not khactl_bundle_kinds.nodes.present) }}"
    # Check mode has installed neither the registries' files nor a node's tools.
    khactl_not_copied: "{{ ['KHA4800', 'KHA4203', 'KHA4303'] if ansible_check_mode else [] }}"
    # A witness needs no interface for the VIP, and is no node.
    khactl_not_needed: "{{ ['KHA1021', 'KHA1022', 'KHA1023', 'KHA4201', 'KHA4202', 'KHA4203', 'KHA4204', 'KHA4301', 'KHA4302', 'KHA4303',
      'KHA4312', 'KHA4313', 'KHA4868'] if khactl_role == 'witness' else khactl_not_new }}"
    # The preflight assumes a new cluster's NetworkPolicy add-on. A restore checks what its backup has.
    khactl_not_new: "{{ ['KHA4868'] if khactl_restoring | default(false) else [] }}"
    khactl_is_asked: "{{ inventory_hostname == khactl_founder }}"
    khactl_missing: "{{ ['KHA1106'] if khactl_bundle_brought or not khactl_is_asked else [] }}"
    khactl_half: "{{ ['KHA1108', 'KHA1109'] if khactl_is_asked and khactl_bundle_told.folder | default(false) else [] }}"
  when: khactl_preflight is not skipped

- name: Show the preflight results
  ansible.builtin.debug:
    msg: "{{ khactl_found_here.shown }}"
  when: khactl_preflight is not skipped

- name: Refuse a host that failed the preflight checks
  ansible.builtin.assert:
    that: khactl_found_here.blocking | length == 0
    fail_msg: "{{ [inventory_hostname ~ ' failed the preflight checks; no host was bootstrapped or joined:'] + khactl_found_here.blocking }}"
    quiet: true
  when: khactl_preflight is not skipped
