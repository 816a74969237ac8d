---
galaxy_info:
  role_name: khactl
  author: The khactl developers
  description: Deploys a highly available Kubernetes control plane, or joins hosts to an existing one.
  license: Apache-2.0
  min_ansible_version: "2.15"
  platforms:
    - name: Debian
      versions:
        - bookworm
        - trixie
    - name: EL
      versions:
        - "9"
    - name: Ubuntu
      versions:
        - jammy
        - noble
  galaxy_tags:
    - kubernetes
    - availability
dependencies: []
