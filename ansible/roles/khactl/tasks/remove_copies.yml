---
# Of a bundle that Ansible installed, only the files in its manifest are deleted, because the directory may hold others.
- name: Remove the copied files
  ansible.builtin.shell:
    cmd: |
      set -eu
      for link in /opt/khactl/release/.bundle*; do
        bundle="$(readlink "$link")" && [ -f "$bundle/manifest.json" ] || continue
        for file in "$bundle"/*; do
          if grep -q "\"file\": *\"${file##*/}\"" "$bundle/manifest.json"; then rm -f "$file"; fi
        done
        rm -f "$bundle/manifest.json"
        rmdir "$bundle" "$(dirname "$bundle")" 2>/dev/null || true
      done
      rm -rf /opt/khactl/release
      rmdir /opt/khactl 2>/dev/null || true
    removes: /opt/khactl/release

- name: Remove the BMCs' credentials
  ansible.builtin.file:
    path: /etc/khactl/fencing
    state: absent
  when: khactl_fence_devices | length > 0

- name: Remove the CAs and credentials for image pulls
  ansible.builtin.file:
    path: /etc/khactl/pull-files
    state: absent
