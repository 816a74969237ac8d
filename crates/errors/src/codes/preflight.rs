//! The codes of preflight checks and bundles.

sections! {
    "KHA11xx: preflight checks",
    "`khactl preflight` runs all of these checks. `init` and `join` run them before changing anything, except for the checks of \
     disk latency, name resolution, scheduling delays and connectivity to other hosts, of which `join` checks only the MTU. Warnings and \
     informational findings do not block." {
        PREFLIGHT_FAILED = "KHA1100",
            "Several checks failed; each is listed.",
            "Fix them and retry.";
        NO_DEFAULT_ROUTE = "KHA1101",
            "The host's address cannot be detected because there is no default route.",
            "Set `advertiseAddress: 10.77.0.11` in `/etc/khactl/khad.yaml`, then run `systemctl restart khad`.";
        ADDRESS_NOT_ON_HOST = "KHA1102",
            "No interface has khad's configured address, or the interfaces cannot be read.",
            "Set `advertiseAddress` in `/etc/khactl/khad.yaml` to one of this host's addresses and restart khad. Run khad as root.";
        DATA_DISK_FULL = "KHA1103",
            "The data directory has less than 512 MiB free, or its free space cannot be determined.",
            "Free up space, or set `dataDir` in `/etc/khactl/khad.yaml` and restart khad.";
        DATA_DISK_LOW = "KHA1104",
            "Warning: the data directory has less than 4 GiB free.",
            "Add space before etcd grows. Its database can reach 2 GiB.";
        PORT_IN_USE = "KHA1105",
            "A required port is in use by the named process, or its owner cannot be determined.",
            "Stop that process or move it to another port. Run khad as root.";
        BUNDLE_UNUSABLE = "KHA1106",
            "The bundle cannot be opened, or its manifest is invalid or for another architecture.",
            "Reinstall the correct bundle, at the same path on every host.";
        BUNDLE_VERSION_MISMATCH = "KHA1107",
            "The bundle's Kubernetes version differs from the spec's.",
            "Correct `kubernetesVersion` or `bundle`.";
        BINARY_UNUSABLE = "KHA1108",
            "A binary in the bundle is missing, unlisted or unreadable.",
            "Reinstall the bundle.";
        BINARY_DIGEST_MISMATCH = "KHA1109",
            "The SHA-256 digest of a binary does not match the bundle's manifest.",
            "Reinstall the bundle, and investigate who modified it.";
        HEALTH_CA_FILE_INVALID = "KHA1110",
            "The file in `balancer.health.caFile` is unreadable on this host or contains no certificate.",
            "Install the API servers' CA certificate there, as PEM, on every host.";
        BACKEND_CHECK_FAILED = "KHA1111",
            "Warning (`mode: external`): an API server fails the balancer's health check.",
            "None if it has not been started yet. `init` waits for the first API server, and the VIP goes to a host whose balancer \
             has one.";
        BUNDLE_WILL_BE_FETCHED = "KHA1112",
            "Info (`khactl preflight --join`): the bundle is not on this host. It is fetched from the members during the join.",
            "None. Optionally run `khactl bundle import` first.";
        BINARY_INACCESSIBLE = "KHA1113",
            "The component users cannot access a binary in the bundle or a directory on its path.",
            "Run `chmod o+x` on the named path, or move the bundle. Other users cannot access `/root`.";
        BUNDLE_PATH_READ_ONLY = "KHA1114",
            "The joining host lacks the bundle and khad cannot install it, because its unit makes `/usr` and home directories \
             read-only. The token was not consumed.",
            "On each joining host, run `khactl bundle import FILE --store DIR`, where `DIR` is the parent of the spec's bundle. \
             Alternatively, use a bundle under `/var/lib/khactl`.";
        PEERS_INVALID = "KHA1118",
            "A peer is not an IP address, or more than 16 peers were given.",
            "Pass one address per option: `khactl preflight --peer 10.77.0.12`.";
        DISK_LATENCY_UNKNOWN = "KHA1119",
            "Warning: disk latency could not be measured. The finding gives the reason.",
            "Make sure that the data directory is writable and has free space.";
        CGROUPS_UNAVAILABLE = "KHA1120",
            "Warning: cgroup v2 is unavailable, or khad cannot create cgroups. Components run in process groups, and a busy host \
             may delay heartbeats.",
            "Boot with `systemd.unified_cgroup_hierarchy=1`.";
        CGROUP_CONTROLLER_MISSING = "KHA1121",
            "Info: cgroup v2 lacks the `cpu` or `io` controller. Hybrid hosts keep them in cgroup v1.",
            "None unless the host is busy. To share CPU and disk by weight, boot with `systemd.unified_cgroup_hierarchy=1`.";
        SWAP_ENABLED = "KHA1122",
            "Warning: disk-backed swap is enabled. Under memory pressure, etcd and the API server stall and appear dead to other \
             hosts.",
            "Run `swapoff -a` and remove the entry from `/etc/fstab`.";
        CLOCK_UNSYNCHRONIZED = "KHA1123",
            "Warning: the clock is not synchronized. Hosts whose clocks differ by more than 2 s cannot join (KHA2032).",
            "Install chrony or systemd-timesyncd. Check it with `chronyc sources` or `timedatectl timesync-status`.";
        CLOCK_SLEWING = "KHA1124",
            "Warning: the clock is slewing by more than 1 % (10,000 ppm), or chrony is allowed to (its default limit is 83,333 \
             ppm). The lease tolerates 1 % per host; khavip releases the VIP if it measures more.",
            "Set `maxslewrate 10000` in `chrony.conf` and restart chrony. Step a large offset with `chronyc makestep` before the \
             host goes into service.";
        DISK_SLOW = "KHA1125",
            "Warning: the 99th percentile of small synchronous writes to the data directory exceeds etcd's guideline of 10 ms.",
            "Put the data directory on a dedicated SSD. Look for other writers with `iostat -x 1`.";
        DATA_ON_TMPFS = "KHA1126",
            "Warning: the data directory is on tmpfs, so a power failure erases this host's data.",
            "Before `init` or `join`, set `dataDir` in `/etc/khactl/khad.yaml` to a directory on a disk, and restart khad.";
        NAME_RESOLVES_ELSEWHERE = "KHA1127",
            "Warning: the host's name resolves to an address that the host does not have. khactl connects by address, but users \
             connect by name.",
            "Correct `/etc/hosts` or DNS, or set `hostName` in `/etc/khactl/khad.yaml` and restart khad.";
        NAMES_UNRESOLVED = "KHA1128",
            "Info: some host names do not resolve on this host. khactl does not need them to.",
            "Optionally add them to `/etc/hosts` or DNS.";
        RESOLVER_SLOW = "KHA1129",
            "Warning: the resolver did not respond within 2 s. Name lookups by other software are delayed as well.",
            "Fix the name servers in `/etc/resolv.conf`.";
        PORTS_FILTERED = "KHA1130",
            "A host is reachable, but the named ports are filtered. This blocks before a cluster exists, because a join would fail \
             partway. In a running cluster it is a warning.",
            "Open 9443/tcp, 9443/udp, 6443/tcp, 2379/tcp and 2380/tcp between the hosts.";
        PEER_UNREACHABLE = "KHA1131",
            "Warning: a host responds neither on its ports nor to ping.",
            "Check that the host is up and the address is correct, then check routes and firewalls.";
        MTU_BLACK_HOLE = "KHA1132",
            "Warning: MTU-sized packets between two hosts are dropped silently while small ones pass. Connections will stall. \
             The finding gives the largest size that passed. `join` runs this check too.",
            "Match every host's MTU to the network with `ip link set NAME mtu BYTES`, or allow the ICMP messages for path MTU \
             discovery.";
        PATH_MTU_LOWER = "KHA1133",
            "Info: the path MTU between two hosts is lower than the interface's, and path MTU discovery works.",
            "None.";
        PEER_NOT_QUERIED = "KHA1134",
            "Info: a member could not be queried about its connectivity to other hosts. The finding gives the reason.",
            "Check `khactl status`, or run `khactl preflight` on that member.";
        MEMBER_DATAGRAMS_LOST = "KHA1135",
            "Warning: a member responds on 9443/tcp, but no datagrams arrive from its khavip. It does not count toward this host's \
             lease quorum.",
            "Open 9443/udp between the hosts. Check that khavip is running: `khactl logs khavip --host cp2`.";
        VIP_IN_USE = "KHA1136",
            "Another machine responds on the VIP, and this host is not in a cluster that could own it. This blocks in managed mode \
             and is otherwise a warning.",
            "Locate the machine by the reported MAC address or the route, and remove the VIP there, or choose another VIP. On a joining host, use \
             `khactl preflight --join`. During a migration this is expected until the cutover.";
        PEER_DATAGRAMS_LOST = "KHA1137",
            "Warning: a host that is not yet a member responds on 9443/tcp but not on 9443/udp. A firewall drops either the \
             datagram or the ICMP port-unreachable reply.",
            "Open 9443/udp between the hosts; the VIP lease uses it. No action is needed if only ICMP is filtered.";
        ADDRESS_CONFLICT = "KHA1138",
            "Another machine uses this host's address, so traffic reaches either one.",
            "Change the address of one machine. Use the reported MAC address to find its switch port.";
        OTHER_CONTROL_PLANE = "KHA1140",
            "Another control plane (kubeadm, k3s or rke2) is running or starts at boot. This blocks in managed mode; without a spec \
             it is a warning.",
            "Remove it with `kubeadm reset`, `k3s-uninstall.sh` or `rke2-uninstall.sh`. To keep it and add only a VIP, use \
             `controlPlane.mode: external`.";
        STATIC_PODS_FOUND = "KHA1141",
            "Warning: `/etc/kubernetes/manifests` contains control-plane manifests that no kubelet is running.",
            "Move the files before a kubelet starts on this host.";
        OTHER_ETCD_DATA = "KHA1142",
            "Info: `/var/lib/etcd` contains data from another etcd. khactl does not read or modify it.",
            "Keep it for as long as you may need that cluster.";
        OTHER_VIP_MANAGER = "KHA1143",
            "keepalived or kube-vip is configured for the same VIP and is running or starts at boot. Two hosts would hold the \
             address.",
            "On every host, run `systemctl disable --now keepalived` or move the pod manifest before khactl takes the VIP.";
        OTHER_BALANCER = "KHA1144",
            "Info: keepalived or haproxy is running or starts at boot, with no known conflict.",
            "None if it serves another purpose.";
        KUBELET_WITHOUT_NODE_IP = "KHA1145",
            "Warning: a kubelet is running without an explicit address. On the VIP holder, it may register its node with the VIP.",
            "[Set `--node-ip`](getting-started/external.md#the-kubelets-on-these-hosts) to the host's own address.";
        VIP_NOT_ANNOUNCED = "KHA1146",
            "Warning: the VIP is routed, but this host has no BGP session and the spec has no `vip.onAcquire`.",
            "[Check the routing daemon](operating/routed.md#troubleshooting). Ignore this if another protocol announces the VIP.";
        WITNESS_TOO_FAR = "KHA1147",
            "Warning: the round trip to a witness is too long for the lease or for etcd's heartbeat.",
            "Use [slower profiles](operating/sites.md#distance), or a nearer witness.";
        WITNESS_DISTANCE_UNKNOWN = "KHA1148",
            "Information: the round trip to a witness was not measured.",
            "Allow ICMP echo between the hosts. Before a join, name them with `--peer`.";
        ROUTED_VIP_IN_SUBNET = "KHA1149",
            "Warning: a routed VIP is in one of this host's subnets, and the spec has no `vip.onAcquire`. Machines there bypass the routers.",
            "Choose [a VIP outside the hosts' subnets](operating/routed.md#setup), or use `vip.mode: layer2`.";
        KERNEL_TOO_OLD = "KHA1150",
            "The kernel is older than Linux 5.11, so processes cannot be supervised safely.",
            "Upgrade the kernel.";
        ETCD_TOO_OLD = "KHA1151",
            "The bundle's etcd is older than 3.4, or its version is invalid. Hosts would be unable to join.",
            "Recreate the bundle with a newer etcd.";
        ETCD_VERSION_UNSAFE = "KHA1152",
            "Warning: the bundle contains etcd 3.5.0, 3.5.1 or 3.5.2, whose members can become inconsistent when killed.",
            "Recreate the bundle with the newest etcd patch release.";
        BUNDLE_VERSIONS_MIXED = "KHA1153",
            "Warning: a binary's version in the manifest differs from the bundle's version.",
            "Recreate the bundle with `khactl bundle create`.";
        ETCD_TOO_NEW = "KHA1154",
            "The bundle's etcd is newer than 3.7, and khactl does not know its arguments.",
            "Recreate the bundle with etcd 3.5, 3.6 or 3.7.";
        ACCOUNT_IS_ROOT = "KHA1160",
            "A component's account has UID 0, so the component would run as root. This blocks in managed mode; without a spec it is \
             a warning.",
            "Give the account a unique UID in `/etc/passwd`.";
        ACCOUNTS_NOT_CREATABLE = "KHA1161",
            "Component accounts are missing and khad cannot create them. The finding gives the reason. This blocks in managed mode; \
             without a spec it is a warning.",
            "Create the system accounts, each with its own group, as declared in `/usr/lib/sysusers.d/khactl.conf`, or install \
             `useradd` (Debian package `passwd`).";
        ACCOUNTS_MISSING = "KHA1162",
            "Info: component accounts are missing.",
            "None. khad creates them when needed.";
        BUNDLE_NOT_EXECUTABLE = "KHA1170",
            "The bundle cannot be executed: its file system is mounted `noexec`, or `etcd --version` fails.",
            "Remount the file system with `exec`, move the bundle, or allow its binaries in the host's security policy.";
        ETCD_KNOWN_BUGS = "KHA1171",
            "Warning: the bundle's etcd is older than 3.5.37, 3.6.18 or 3.7.5, and has [known bugs](getting-started/bundles.md#etcd-versions).",
            "Recreate the bundle with the newest etcd patch release.";
        ETCD_LACKS_WATCH_PROGRESS = "KHA1172",
            "Warning: the bundle's etcd is older than 3.4.31 or 3.5.13, so API servers cannot serve consistent reads from their \
             cache.",
            "Recreate the bundle with the newest etcd patch release.";
        KUBERNETES_END_OF_LIFE = "KHA1173",
            "Warning or advisory: the Kubernetes version is past its [end of life](getting-started/bundles.md#which-versions), or within 60 days of it.",
            "Create new clusters with `--kubernetes stable`, and [upgrade](operating/upgrades.md) existing ones.";
        KUBERNETES_UNTESTED = "KHA1174",
            "Info: khactl has not been tested with this Kubernetes minor version. It is a warning if khactl does not know the version.",
            "Test the running cluster with `khactl check`.";
        FIREWALLD_CLOSED = "KHA1175",
            "Warning: firewalld runs, and none of its permanent zones names the service `khactl` or port 9443. Joins will probably fail.",
            "[Allow the packaged services](getting-started/platforms.md#firewalld), unless other rules admit the hosts.";
        GATE_UNAVAILABLE = "KHA1190",
            "Warning: the kernel gate for the VIP is unavailable, or only the weaker nftables gate is. Without a gate, a host with \
             a paused khavip answers until the address's 2 s lifetime expires.",
            "Run khad as root on a kernel with BPF (5.8 or later), or install `nft` on kernel 5.16 or later.";
        LEASE_TIMING_UNSUPPORTED = "KHA1191",
            "Warning: the lease thread cannot get real-time priority, or the host cannot support the spec's lease duration because \
             thread wake-ups or quorum responses are too slow.",
            "Give khad `CAP_SYS_NICE` and its cgroup a real-time budget, remove the source of the delay, or use a slower \
             `spec.vip.profile`.";
    }
    "KHA12xx: bundles",
    "These errors leave the destination bundle directory unchanged." {
        BUNDLE_IO = "KHA1200",
            "A bundle file or directory cannot be read, written or created.",
            "Check free space, and that the path exists and is owned by root.";
        BUNDLE_ARGUMENT_INVALID = "KHA1201",
            "Invalid version, name, architecture or proxy.",
            "Use release names (`v1.30.1`), Debian architecture names (`amd64`, `arm64`) and proxy URLs such as \
             `http://proxy.example.org:3128`. SOCKS is not supported.";
        DOWNLOAD_FAILED = "KHA1202",
            "A download failed after repeated attempts.",
            "Rerun `khactl bundle create`. The download resumes if the server and proxy support range requests, and otherwise \
             restarts. Behind a proxy, set `HTTPS_PROXY`; the message includes any proxy error.";
        DOWNLOAD_NOT_FOUND = "KHA1203",
            "The file does not exist on the release site or mirror.",
            "Check that the version exists for that architecture and that the mirror uses the upstream paths.";
        CHECKSUM_NOT_LISTED = "KHA1204",
            "The checksum list has no entry for the file.",
            "Check whether the mirror is incomplete or returns something else, such as a login page.";
        CHECKSUM_MISMATCH = "KHA1205",
            "A file failed checksum verification on two downloads.",
            "Do not use it. Either the file or the checksum list was modified; compare both digests with another source.";
        BUNDLE_BINARY_MISSING = "KHA1206",
            "A required binary is missing from the directory or archive.",
            "Add the binary.";
        BUNDLE_CORRUPT = "KHA1207",
            "The file is not a bundle, or is truncated or corrupt.",
            "Copy it again and compare `sha256sum` on both sides.";
        BUNDLE_ENTRY_FORBIDDEN = "KHA1208",
            "The bundle has a forbidden entry: a link, a device, a path outside the bundle, or an unlisted or duplicate file.",
            "Do not use it. Investigate its origin.";
        BUNDLE_MANIFEST_INVALID = "KHA1209",
            "The manifest is not JSON, refers to files outside the bundle, or does not match the request.",
            "Recreate the bundle with `khactl bundle create`.";
        BUNDLE_MODIFIED = "KHA1210",
            "A binary does not match the manifest. It was modified after the bundle was created.",
            "Recreate or download the bundle again, and investigate who modified it.";
        BUNDLE_WRONG_ARCHITECTURE = "KHA1211",
            "The bundle, or a binary in it, is for another architecture.",
            "Recreate it with the hosts' `--arch`. A node of another architecture needs a [pool](operating/pools.md).";
        BUNDLE_DIGEST_MISMATCH = "KHA1212",
            "The bundle does not match the given digest.",
            "Check the file and the digest, which `khactl bundle create` prints.";
        BUNDLE_DESTINATION_IN_USE = "KHA1213",
            "The destination directory already contains a different bundle.",
            "Import with another `--name`, and use that directory in the spec.";
        MIRROR_CERTIFICATE_INVALID = "KHA1214",
            "The certificate of the release site or mirror has an unknown issuer, is for another name, or is outside its validity \
             period. No request was sent.",
            "Install `ca-certificates` and check the clock. Add a private CA to the system store \
             (`/usr/local/share/ca-certificates`, `update-ca-certificates`), or set `SSL_CERT_FILE`.";
        RELEASE_UNRESOLVED = "KHA1215",
            "The newest patch release of a Kubernetes minor version could not be looked up.",
            "Pass a full version to `--kubernetes`, or add `/release/stable-1.MINOR.txt` to the mirror.";
    }
}
