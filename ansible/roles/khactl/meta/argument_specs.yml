---
argument_specs:
  main:
    short_description: Makes the hosts of a play one control plane
    description:
      - Checks the inventory and every host before it changes anything, installs khactl, founds the cluster on the first host
        unless one of them is a member already, lets the others join with tokens that live for minutes, and waits until
        all are ready. Run again it changes nothing; interrupted and run again it goes on.
    options:
      khactl_cluster_name:
        type: str
        required: true
        description: The cluster's name.
      khactl_vip_addresses:
        type: list
        elements: str
        default: []
        description: The floating address with its network's prefix length; one per family at the most. Required unless khactl_endpoint is set.
      khactl_endpoint:
        type: str
        default: ""
        description: The DNS name or address, with an optional port, that clients and nodes use for the API, such as that of a load balancer.
      khactl_control_plane_nodes:
        type: bool
        default: false
        description: Whether the control-plane hosts also become tainted nodes, so that the API servers reach Pods. Witnesses never do.
      khactl_kubernetes_version:
        type: str
        default: ""
        description: The Kubernetes version that the bundle holds. Needed unless the spec says mode external.
      khactl_bundle:
        type: str
        description: The bundle's folder, the same on every host. Default, /var/lib/khactl/bundles and the version.
      khactl_bundle_source:
        type: str
        default: ""
        description:
          - The bundle on the machine that runs Ansible, a file of khactl bundle create or a folder. It is brought to one host, and
            the others fetch it from there. Empty, it is fetched (khactl_etcd_version), or a host has it already.
      khactl_bundle_digest:
        type: str
        default: ""
        description:
          - The digest that khactl bundle create printed, in 64 hexadecimal digits. Any other bundle is refused. One that is made on a host
            (khactl_etcd_version) is compared there, before a cluster is founded.
      khactl_etcd_version:
        type: str
        default: ""
        description:
          - The etcd of a bundle that is made on one host out of what is published, such as v3.5.30. That host needs the Internet or
            a mirror, the others neither. Unused where khactl_bundle_source is set.
      khactl_bundle_mirror:
        type: str
        default: ""
        description: Where to fetch from instead of the release sites, a URL with upstream's paths or a folder on that host.
      khactl_bundle_proxy:
        type: str
        default: ""
        description: The proxy for it, such as http://proxy.example.org:3128.
      khactl_package: &package
        type: str
        default: ""
        description:
          - The package on the machine that runs Ansible, a .deb or the tarball of a release, under its own name, which tells version and processor.
            Empty, the hosts have khactl installed already, or get it from a repository (khactl_package_name). A host that is a member
            keeps what it has; the playbook khactl.cluster.upgrade_agent upgrades it.
      khactl_package_name: &package_name
        type: str
        default: ""
        description: The package's name for the hosts' own apt, with a version such as khactl=0.2.0, which an upgrade needs.
      khactl_address:
        type: str
        description: The host's own address, by which the others reach it. Default, ansible_host.
      khactl_host_name:
        type: str
        description: The host's name in the cluster. Default, its name in the inventory.
      khactl_role:
        type: str
        default: control-plane
        choices:
          - control-plane
          - witness
        description: What the host becomes. A witness votes and runs no API server; the first host cannot be one.
      khactl_security:
        type: dict
        default: {}
        description: The spec's security section, such as encryptSecrets and audit. If empty, the spec has no such section.
      khactl_spec:
        type: dict
        default: {}
        description: What else the cluster's spec holds, laid over what the other variables say, field by field.
      khactl_apply_config:
        type: bool
        default: true
        description: Whether a spec that differs from the one in force is put in force. What cannot change is refused.
      khactl_found:
        type: bool
        default: true
        description: Whether a cluster may be founded where none of the hosts is a member.
      khactl_found_limited:
        type: bool
        default: false
        description:
          - Whether that may be done by a run that leaves hosts of the inventory out (--limit). They may be a cluster already, with the same
            floating address.
      khactl_token_ttl:
        type: str
        default: 10m
        description: How long a token for one host may be used.
      khactl_timeout_seconds: &timeout_seconds
        type: int
        default: 300
        description: How long an init, a join and the readiness of all hosts may take each.
      khactl_turn_minutes: &turn_minutes
        type: int
        default: 30
        description:
          - After so many minutes the turn of somebody else who did not end it counts as given up. A run renews its own between its steps, so
            this must be longer than the longest of them.

  # Playbooks call what follows by tasks_from. With .yml behind the name nothing would be checked. The first that a playbook calls has
  # what it needs later on too, so that a wrong value is told before anything is changed.
  version:
    short_description: Refuses an upgrade of the agents to no version
    options:
      khactl_package: *package
      khactl_package_name: *package_name
      khactl_timeout_seconds: *timeout_seconds
      khactl_turn_minutes: *turn_minutes
  take_turn:
    short_description: Keeps everybody else's runs from the hosts
    options:
      khactl_turn_minutes: *turn_minutes
      khactl_keep_logs: &keep_logs
        type: bool
        default: false
        description: Whether the components' logs stay on a host that is removed or reset.
  clean:
    short_description: Takes away what khactl made on a host, and what was brought there
    options:
      khactl_keep_logs: *keep_logs
      khactl_ends:
        type: bool
        default: false
        description: Whether the host is cleaned although a cluster may count on it.
