---
# Installs khactl_pool_bundle, an entry of khactl_pool_bundles.
- name: Read the digest of the pool's installed bundle
  khactl.cluster.sh:
    cmd: sha256sum 2>/dev/null <"$manifest" | cut -c 1-64
  environment:
    manifest: "{{ khactl_pool_bundle.path }}/manifest.json"
  register: khactl_pool_manifest
  changed_when: false
  check_mode: false

- name: Install the pool's bundle
  vars:
    khactl_installed: "{{ khactl_pool_manifest.stdout | trim }}"
    khactl_source: "{{ (khactl_pool_bundle.source | khactl.cluster.bundle_facts) if khactl_pool_bundle.source else {} }}"
  block:
    - name: Refuse another bundle than the pool's
      ansible.builtin.assert:
        that: khactl_digests | length < 2
        fail_msg: "the pool {{ khactl_pool_bundle.pool }} has different bundles in its bundleSource, its bundleDigest and {{ khactl_pool_bundle.path }}
          ({{ khactl_digests | join(', ') }}): correct them, or set its bundle to another directory"
        quiet: true
      vars:
        khactl_digests: "{{ [khactl_source.digest | default(''), khactl_pool_bundle.digest, khactl_installed] | select | unique | list }}"

    - name: Copy or download it
      ansible.builtin.include_tasks: install_bundle.yml
      vars:
        khactl_one:
          path: "{{ khactl_pool_bundle.path }}"
          source: "{{ khactl_pool_bundle.source }}"
          is_directory: "{{ khactl_source.folder | default(false) }}"
          digest: "{{ khactl_pool_bundle.digest }}"
          present: "{{ khactl_installed | length > 0 }}"
          link: ".bundle-pool-{{ khactl_pool_bundle.path | basename }}"
          arch: "{{ khactl_pool_bundle.arch }}"
          flags: "{{ ['--nodes'] + khactl_nodes_bundle_args }}"
