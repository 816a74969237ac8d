---
# A reload discards the rules that are not permanent, so it happens only if firewalld has not read the package's services yet.
- name: Allow khactl's services in firewalld
  khactl.cluster.sh:
    cmd: |
      set -e
      zone={{ khactl_firewalld_zone | quote }}
      for service in {{ khactl_firewalld_services | join(' ') }}; do
        for scope in '' --permanent; do
          if firewall-cmd --quiet $scope --zone "$zone" --query-service "$service"; then continue; fi
          echo "adding $service"
          if {{ ansible_check_mode | ternary('true', 'false') }}; then continue; fi
          firewall-cmd --info-service "$service" >/dev/null 2>&1 || firewall-cmd --reload
          firewall-cmd $scope --zone "$zone" --add-service "$service"
        done
      done
  register: khactl_firewalld_opened
  changed_when: "'adding' in khactl_firewalld_opened.stdout"
  check_mode: false
