#!/usr/bin/env bash
# Prepares a lab host as a Kubernetes node, once per boot. Runs inside the host; returns when khanode listens, or containerd has the images.
# Arguments: its disk, the directory that fetch.sh created, its address, the kubelet's taints or "", the addresses of all nodes.
# Environment: SERVICES and SYSTEMCTL (the text of those scripts), LEGACY_CGROUPS (one "CONTROLLERS DIRECTORY" per line),
# AGENT (true: the host runs khanode; false: it joins with kubeadm), KHACTL_REBOOT_COMMAND.
set -euo pipefail
# As under systemd: containers that do not run as root read what this script, containerd and the kubelet create.
umask 022
disk=$1/node programs=$2 address=$3 taints=$4
shift 4

# start_services NAME SOCKET: returns when that service listens.
start_services() {
  # The services start in the node's cgroups, which a cgroup namespace shows to them as the roots.
  (
    if [ -f /sys/fs/cgroup/cgroup.controllers ]; then
      sed 's/[^ ]*/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
      mkdir /sys/fs/cgroup/node
      echo 0 >/sys/fs/cgroup/node/cgroup.procs
    fi
    while read -r _ directory; do [ -z "$directory" ] || echo 0 >"$directory/cgroup.procs"; done <<<"$LEGACY_CGROUPS"
    exec env -i PATH="$PATH" LEGACY_CGROUPS="$LEGACY_CGROUPS" AGENT="$AGENT" ADDRESS="$address" \
      KHACTL_REBOOT_COMMAND="$KHACTL_REBOOT_COMMAND" setsid unshare --cgroup --mount /opt/khactl/init/lab-node
  ) </dev/null >>/var/log/khactl/node.log 2>&1 &
  local supervisor=$!

  until [ -S "$2" ]; do
    if ! kill -0 "$supervisor" 2>/dev/null || [ "$SECONDS" -gt 120 ]; then
      echo "$1 did not start:" >&2
      tail -q -n 10 /var/log/khactl/{node,"$1"}.log >&2
      exit 1
    fi
    sleep 0.05
  done
}

mkdir /opt/khactl/{node,init}
mount --bind -o ro "$programs" /opt/khactl/node
printf '%s' "$SERVICES" >/opt/khactl/init/lab-node
$AGENT || printf '%s' "$SYSTEMCTL" >/opt/khactl/init/systemctl
chmod +x /opt/khactl/init/*

# The machine's kubelet and runtime, if it has any, keep their files. /var/lib is last because the disk lies below it.
mkdir -p /etc/{kubernetes,cni} "$disk"/{kubernetes/manifests,cni,run,var/log,var/lib}
mount --bind "$disk/kubernetes" /etc/kubernetes
mount --bind "$disk/cni" /etc/cni
mount -t tmpfs -o mode=0755 tmpfs "$disk/run"
for directory in /opt /run /var/log /var/lib; do
  mkdir -p "$disk$directory/khactl"
  mount -n --rbind "$directory/khactl" "$disk$directory/khactl"
  mount -n --rbind "$disk$directory" "$directory"
done

rm -f /etc/resolv.conf /etc/machine-id /etc/hosts
# Nothing answers there. A loopback address would make CoreDNS forward to itself and exit.
echo 'nameserver 10.77.0.200' >/etc/resolv.conf
printf '127.0.0.1 localhost\n::1 localhost\n%s %s\n' "$address" "$HOSTNAME" >/etc/hosts
md5sum <<<"$HOSTNAME" | cut -c-32 >/etc/machine-id

mkdir /run/node

if $AGENT; then
  # The machine may have no iptables, but kube-proxy's image has.
  if [ ! -e /var/lib/lab-iptables/unpacked ]; then
    mkdir -p /var/lib/lab-iptables
    tar -xOf /opt/khactl/node/images/kube-proxy.tar layer.tar | tar -x --ignore-zeros -C /var/lib/lab-iptables --exclude kube-proxy
    touch /var/lib/lab-iptables/unpacked
  fi
  for name in ip{,6}tables{,-save,-restore}; do
    printf '#!/bin/sh\nexec %s /var/lib/lab-iptables /usr/local/bin/%s "$@"\n' "$(command -v chroot)" "$name" >"/opt/khactl/init/$name"
    chmod +x "/opt/khactl/init/$name"
  done
  start_services khanode /run/khactl/khanode.sock
  exit
fi

# Lab hosts have no default route, and only khactl's own pod network adds one for Services.
ip route add 10.96.0.0/12 dev eth0 src "$address"
# The Pods of 10.77.0.N are in 10.244.N.0/24.
echo 1 >/proc/sys/net/ipv4/ip_forward
for node; do [ "$node" = "$address" ] || echo "route add 10.244.${node##*.}.0/24 via $node"; done | ip -batch -
nft -f - <<END
table ip lab {
  chain postrouting {
    type nat hook postrouting priority 110
    ip saddr 10.244.0.0/16 ip daddr != 10.244.0.0/16 masquerade
  }
}
END

mkdir -p /run/node/{cni,kubelet.d}
cat >/run/node/cni/lab.conflist <<END
{"cniVersion": "0.4.0", "name": "lab", "plugins": [{"type": "ptp", "ipam": {"type": "host-local",
  "subnet": "10.244.${address##*.}.0/24", "routes": [{"dst": "0.0.0.0/0"}], "dataDir": "/run/cni"}}]}
END
# An overlay cannot be the upper layer of another.
snapshotter=overlayfs
[ "$(stat -f -c %T /var/lib)" != overlayfs ] || snapshotter=native
cat >/run/node/containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:lab"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "$snapshotter"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/opt/khactl/node/cni"
conf_dir = "/run/node/cni"
END
# Images cannot be pulled again, and the machine's disk usage must not evict Pods. The kubelet merges this file over its
# default thresholds, so each one has to be turned off by name.
cat >/run/node/kubelet.d/lab.conf <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
makeIPTablesUtilChains: false
resolvConf: /etc/resolv.conf
volumePluginDir: /var/lib/kubelet/volume-plugins
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, nodefs.inodesFree: 0%, imagefs.available: 0%, imagefs.inodesFree: 0%}
END
echo "--node-ip=$address ${taints:+--register-with-taints=$taints}" >/run/node/kubelet.flags
mkfifo /run/node/kubelet.wake
[ ! -f /etc/kubernetes/kubelet.conf ] || touch /run/node/kubelet.enabled

start_services containerd /run/containerd/containerd.sock
if [ ! -e /var/lib/containerd/imported ]; then
  for image in /opt/khactl/node/images/*.tar; do
    ctr -n k8s.io images import --snapshotter "$snapshotter" "$image" >/dev/null
  done
  touch /var/lib/containerd/imported
fi
