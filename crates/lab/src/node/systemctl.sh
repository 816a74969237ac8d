#!/usr/bin/env bash
# The part of systemctl that kubeadm uses, for a lab node, which has no systemd. services.sh runs the kubelet.
set -euo pipefail

stop() {
  local pid
  rm -f /run/node/kubelet.enabled
  if pid=$(cat /run/node/kubelet.pid 2>/dev/null) && kill "$pid" 2>/dev/null; then
    timeout 30 tail -s 0.05 --pid "$pid" -f /dev/null
  fi
}

start() {
  touch /run/node/kubelet.enabled
  echo 1<>/run/node/kubelet.wake
}

case "$*" in
  daemon-reload | "is-enabled kubelet") ;;
  "is-active kubelet" | "status kubelet")
    [ -e /run/node/kubelet.pid ] || { echo inactive; exit 3; }
    echo active
    ;;
  "start kubelet") start ;;
  "stop kubelet") stop ;;
  "restart kubelet")
    stop
    start
    ;;
  *)
    echo "Loaded: not-found (a lab node can only start, stop and restart the kubelet)"
    exit 4
    ;;
esac
