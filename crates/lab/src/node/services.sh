#!/usr/bin/env bash
# Runs and restarts a lab node's khanode, or its containerd and kubelet. boot.sh starts this script in new mount and cgroup
# namespaces, which keep them away from the machine's cgroups, sysctls and directories.
set -euo pipefail

# Only the node's own cgroups are mounted. The kubelet and runc would otherwise find the machine's in mountinfo.
unified=false
[ ! -f /sys/fs/cgroup/cgroup.controllers ] || unified=true
while umount --lazy /sys 2>/dev/null; do :; done
mount -t sysfs sysfs /sys
if $unified; then
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  # A cgroup with processes cannot delegate controllers.
  mkdir /sys/fs/cgroup/services
  echo 0 >/sys/fs/cgroup/services/cgroup.procs
  controllers=$(sed 's/[^ ]*/+&/g' /sys/fs/cgroup/cgroup.controllers)
  echo "$controllers" >/sys/fs/cgroup/cgroup.subtree_control
else
  mount -t tmpfs -o mode=0755 tmpfs /sys/fs/cgroup
  while read -r controllers _; do
    mkdir "/sys/fs/cgroup/${controllers#name=}"
    mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
  done <<<"$LEGACY_CGROUPS"
fi

# These sysctls are not namespaced. The kubelet sees the values that it requires, and protectKernelDefaults stops it from writing.
for pair in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  echo "${pair#*=}" >"/run/node/${pair//\//.}"
  mount --bind "/run/node/${pair//\//.}" "/proc/sys/${pair%=*}"
done

# kube-proxy mounts /lib/modules, and containerd would create a missing one on the machine.
if [ ! -d /lib/modules ]; then
  lib=$(realpath /lib)
  mkdir -p /run/node/lib/modules
  mount -t overlay -o "lowerdir=/run/node/lib:$lib" overlay "$lib"
fi
mount --make-rshared /

# khanode must find no kubelet or runtime but those of its bundle.
while $AGENT; do
  PATH=/opt/khactl/init:/usr/sbin:/usr/bin:/sbin:/bin KHACTL_NODE_NESTED=1 \
    /opt/khactl/bin/khanode --host-name "$HOSTNAME" --advertise-address "$ADDRESS" >>/var/log/khactl/khanode.log 2>&1 || true
  sleep 1
done

# The flags of kubeadm's systemd drop-in, and the lab's own. Without a kubeconfig the kubelet runs standalone.
run_kubelet() {
  local flags KUBELET_KUBEADM_ARGS=
  # shellcheck source=/dev/null
  [ ! -f /var/lib/kubelet/kubeadm-flags.env ] || . /var/lib/kubelet/kubeadm-flags.env
  read -r -a flags <<<"$KUBELET_KUBEADM_ARGS $(cat /run/node/kubelet.flags)"
  if [ -f /etc/kubernetes/kubelet.conf ] || [ -f /etc/kubernetes/bootstrap-kubelet.conf ]; then
    flags+=(--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf)
  fi
  exec kubelet --config=/var/lib/kubelet/config.yaml --config-dir=/run/node/kubelet.d "${flags[@]}"
}

set +e
while :; do
  containerd --config /run/node/containerd.toml >>/var/log/khactl/containerd.log 2>&1
  sleep 1
done &

exec 3<>/run/node/kubelet.wake
while :; do
  until [ -e /run/node/kubelet.enabled ]; do read -r -u 3; done
  run_kubelet >>/var/log/khactl/kubelet.log 2>&1 3<&- &
  echo $! >/run/node/kubelet.pid
  wait $!
  rm /run/node/kubelet.pid
  read -r -t 1 -u 3
done
