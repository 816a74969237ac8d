---
galaxy_info:
  role_name: khactl_node
  author: The khactl developers
  description: Installs containerd and the kubelet, and joins a host to a khactl cluster as a Kubernetes node.
  license: Apache-2.0
  min_ansible_version: "2.15"
  platforms:
    - name: Debian
      versions:
        - bookworm
        - trixie
    - name: Ubuntu
      versions:
        - jammy
        - noble
  galaxy_tags:
    - kubernetes
dependencies: []
