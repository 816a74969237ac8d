#!/usr/bin/env bash
# Fetches the binaries of a lab node and builds its images and its node bundle. Installs nothing.
# Arguments: the Kubernetes version, the directory to create.
#
# Kubernetes and CoreDNS come from conda-forge if micromamba is installed, and otherwise from upstream or KHACTL_MIRROR.
# Everything else is unpacked from the packages of this machine's distribution.
set -euo pipefail
version=$1 directory=$2
work=$directory.work
out=$work/out root=$work/root

readonly COREDNS_CONDA=1.8.4 COREDNS_UPSTREAM=1.12.1

die() { echo "$*" >&2; exit 1; }

for tool in apt-get dpkg-deb flock ldd tar; do
  command -v "$tool" >/dev/null || die "$tool is missing: lab nodes need Debian or a derivative"
done
arch=$(dpkg --print-architecture)

from_conda() {
  micromamba create -y -q --no-deps -r "$work/mamba" -p "$work/kubernetes" --override-channels -c conda-forge \
    "kubernetes-node==${version#v}" "coredns==$COREDNS_CONDA" || die "conda-forge has no kubernetes-node $version"
}

# download URL: into $work/kubernetes/bin, verified against URL.sha256.
download() {
  local file=$work/kubernetes/bin/${1##*/}
  curl -fsSL --retry 3 --connect-timeout 20 --create-dirs -o "$file" "$1" -o "$file.sha256" "$1.sha256" || die "cannot download $1"
  [ "$(sha256sum <"$file" | cut -d' ' -f1)" = "$(cut -d' ' -f1 "$file.sha256")" ] || die "$1 does not match its checksum"
}

from_upstream() {
  local name archive=coredns_${COREDNS_UPSTREAM}_linux_$arch.tgz
  for name in kubelet kubeadm kube-proxy; do
    download "${KHACTL_MIRROR:-https://dl.k8s.io}/release/$version/bin/linux/$arch/$name"
  done
  download "${KHACTL_MIRROR:-https://github.com}/coredns/coredns/releases/download/v$COREDNS_UPSTREAM/$archive"
  tar -C "$work/kubernetes/bin" -xzf "$work/kubernetes/bin/$archive" coredns
}

# The machine's apt sources, with private package lists.
from_distribution() {
  local deb apt=(apt-get -qq -o Dir::State::Lists="$work/lists" -o Dir::State::status=/dev/null -o Dir::Cache="$work/cache"
    -o APT::Sandbox::User=root -o Acquire::Languages=none -o Acquire::Retries=3)
  mkdir -p "$work"/{lists/partial,cache/archives/partial}
  "${apt[@]}" update || echo "some apt sources are unavailable" >&2
  (cd "$work" && "${apt[@]}" download containerd runc containernetworking-plugins busybox-static iptables libxtables12)
  for deb in "$work"/*.deb; do dpkg-deb -x "$deb" "$root"; done
}

# unpacked NAME: the path of a binary in the unpacked packages.
unpacked() { find "$root" -type f -perm -u+x -name "$1" -print -quit | grep . || die "the packages contain no $1"; }

# with_libraries IMAGE-ROOT FILE…: copies the shared libraries that the files need.
with_libraries() {
  local library
  # ldd fails on a static binary.
  { LD_LIBRARY_PATH=$libraries ldd "${@:2}" 2>/dev/null | grep -oP '\s\K/\S+' || true; } | sort -u | while read -r library; do
    install -D "$library" "$1${library#"$root"}"
  done
}

# pack NAME ENTRYPOINT: the directory $work/NAME as the single-layer image localhost/NAME:lab.
pack() {
  local at=$work/$1.pack
  mkdir "$at"
  tar -C "$work/$1" -cf "$at/layer.tar" .
  printf '{"architecture":"%s","os":"linux","config":{"Env":["PATH=/usr/local/bin:/bin"],"Entrypoint":%s},%s}\n' "$arch" "$2" \
    "\"rootfs\":{\"type\":\"layers\",\"diff_ids\":[\"sha256:$(sha256sum <"$at/layer.tar" | cut -d' ' -f1)\"]}" >"$at/config.json"
  printf '[{"Config":"config.json","RepoTags":["localhost/%s:lab"],"Layers":["layer.tar"]}]\n' "$1" >"$at/manifest.json"
  tar -C "$at" -cf "$out/images/$1.tar" manifest.json config.json layer.tar
}

build_images() {
  local name busybox xtables proxy=$work/kube-proxy
  busybox=$(unpacked busybox) xtables=$(unpacked xtables-nft-multi)
  libraries=$(dirname "$(find "$root" -type d -name xtables -print -quit)")

  install -D "$busybox" "$work/pause/bin/sleep"
  pack pause '["sleep","2147483647"]'

  install -D "$busybox" "$work/busybox/bin/busybox"
  install -d -m 1777 "$work/busybox/tmp"
  for name in $("$busybox" --list | grep -vx busybox); do ln -s busybox "$work/busybox/bin/$name"; done
  pack busybox '["sh"]'

  install -D "$work/kubernetes/bin/coredns" "$work/coredns/coredns"
  with_libraries "$work/coredns" "$work/coredns/coredns"
  pack coredns '["/coredns"]'

  install -D -t "$proxy/usr/local/bin" "$work/kubernetes/bin/kube-proxy" "$xtables" "$(command -v nft)"
  for name in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$proxy/usr/local/bin/$name"; done
  install -D -t "$proxy${libraries#"$root"}/xtables" "$libraries"/xtables/*.so
  with_libraries "$proxy" "$proxy"/usr/local/bin/* "$libraries/xtables/libxt_statistic.so"
  [ ! -f /etc/protocols ] || install -D -m 0644 /etc/protocols "$proxy/etc/protocols"
  pack kube-proxy '["/usr/local/bin/kube-proxy"]'
}

# upstream_version PACKAGE: MAJOR.MINOR.PATCH of a downloaded package.
upstream_version() { dpkg-deb -f "$work/$1"_*.deb Version | sed -E 's/^([0-9]+:)?([0-9.]+).*/\2/'; }

# bundled FILE NAME VERSION: links the file into the node bundle, and prints its entry of the manifest.
bundled() {
  ln "$1" "$out/nodes-$version/$2"
  printf '"%s":{"file":"%s","version":"%s","sha256":"%s","size":%s}\n' "$2" "$2" "$3" "$(sha256sum <"$1" | cut -d' ' -f1)" "$(stat -c %s "$1")"
}

build_bundle() {
  local name
  mkdir "$out/nodes-$version"
  {
    bundled "$out/bin/kubelet" kubelet "$version"
    bundled "$out/bin/runc" runc "$(upstream_version runc)"
    for name in containerd containerd-shim-runc-v2 ctr; do bundled "$out/bin/$name" "$name" "$(upstream_version containerd)"; done
    for name in bridge host-local loopback portmap; do bundled "$out/cni/$name" "$name" "$(upstream_version containernetworking-plugins)"; done
    for name in busybox coredns kube-proxy pause; do bundled "$out/images/$name.tar" "image-$name.tar" "localhost/$name:lab"; done
  } >"$work/entries"
  printf '{"kubernetes":"%s","etcd":"","arch":"%s","programs":{%s}}\n' "$version" "$arch" "$(paste -sd, "$work/entries")" \
    >"$out/nodes-$version/manifest.json"
}

mkdir -p "$(dirname "$directory")"
exec 9>"$directory.lock"
flock 9
[ ! -d "$directory" ] || exit 0
trap 'rm -rf "$work"' EXIT
rm -rf "$work"
umask 022
mkdir -p "$out"/{bin,cni,images}

if [ -z "${KHACTL_MIRROR:-}" ] && command -v micromamba >/dev/null; then from_conda; else from_upstream; fi
from_distribution
install -t "$out/bin" "$work"/kubernetes/bin/{kubelet,kubeadm}
for name in containerd containerd-shim-runc-v2 ctr runc; do install -t "$out/bin" "$(unpacked "$name")"; done
for name in ptp bridge host-local loopback portmap tuning; do install -t "$out/cni" "$(unpacked "$name")"; done
build_images
build_bundle
mv "$out" "$directory"
