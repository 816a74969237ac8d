---
# The spec can hold keys and tokens. This keeps the file's age, which `khactl config diff` uses.
- name: Make an existing spec private
  khactl.cluster.sh:
    cmd: |
      [ -z "$(find -L "$file" -perm /077 2>/dev/null)" ] || chmod -v go= "$file"
  environment:
    file: "{{ khactl_spec_file }}"
  register: khactl_protected
  changed_when: khactl_protected.stdout | default('') | length > 0
