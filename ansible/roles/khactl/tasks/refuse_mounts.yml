---
# Precedes every recursive deletion below that directory.
- name: Refuse to delete from a file system that is mounted below /opt/khactl/release
  khactl.cluster.sh:
    cmd: |
      if findmnt --raw --noheadings --output TARGET | grep -F "$(realpath -m /opt/khactl/release)/" >&2; then
        echo "a file system is mounted at that path: unmount it, then run the playbook again" >&2
        exit 1
      fi
  changed_when: false
  check_mode: false
