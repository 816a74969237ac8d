---
# Of a bundle that Ansible installed, only the files in its manifest are deleted, because the directory may hold others.
- name: Remove the copied files
  ansible.builtin.shell:
    cmd: |
      set -eu
      for link in .bundle .bundle-nodes; do
        bundle="$(readlink "/opt/khactl/release/$link")" && [ -f "$bundle/manifest.json" ] || continue
        for file in "$bundle"/*; do
          if grep -q "\"file\": *\"${file##*/}\"" "$bundle/manifest.json"; then rm -f "$file"; fi
        done
        rm -f "$bundle/manifest.json"
        rmdir "$bundle" "$(dirname "$bundle")" 2>/dev/null || true
      done
      rm -rf /opt/khactl/release
      rmdir /opt/khactl 2>/dev/null || true
    removes: /opt/khactl/release
