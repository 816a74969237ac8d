#!/usr/bin/env bash
# Builds substitutes for the suite's images from Debian 12's packages, as files for registry.py. Run by scripts/suites/conformance.
set -euo pipefail
. tests/conformance/common.sh

# unpack PACKAGE…: into root/, with their dependencies.
unpack() {
  local deb
  lists_of bookworm
  mkdir -p packages/partial
  apt_of bookworm -qq -o Dir::Cache::Archives="$PWD/packages" install --download-only --no-install-recommends "$@"
  for deb in packages/*.deb; do dpkg-deb -x "$deb" root; done
  mkdir -p root/dev
}

# binaries LAYER FILE…: copies binaries of root/ and their shared libraries.
binaries() {
  local file
  for file in "${@:2}"; do install -D -t "$1/usr/local/bin" "root$file"; done
  chroot root /usr/bin/ldd "${@:2}" | grep -oP '\s/\K\S+' | sort -u | xargs chroot root /bin/busybox tar -ch | tar -x -C "$1"
}

# blob FILE TYPE: stores the file, and prints its descriptor.
blob() {
  local digest
  digest=sha256:$(sha256sum <"$1" | cut -d' ' -f1)
  cp "$1" "$images/blobs/$digest"
  jq -n --arg mediaType "application/vnd.oci.image.$2" --arg digest "$digest" --argjson size "$(stat -c %s "$1")" '$ARGS.named'
}

# image NAME:TAG CONFIG LAYER…: the label gives each image an ID of its own.
image() {
  local layers=("${@:3}")
  jq -s --arg name "$1" --argjson config "$2" --arg arch "$arch" '{
    architecture: $arch, os: "linux", rootfs: {type: "layers", diff_ids: map(.digest)},
    config: ({Env: ["PATH=/usr/local/bin:/bin"], Labels: {$name}} + $config)
  }' "${layers[@]/%/.json}" >config.json
  jq -s --argjson config "$(blob config.json config.v1+json)" \
    '{schemaVersion: 2, mediaType: "application/vnd.oci.image.manifest.v1+json", $config, layers: .}' \
    "${layers[@]/%/.json}" >"$images/manifests/$1"
  blob "$images/manifests/$1" manifest.v1+json >/dev/null
}

say "building the substitute images"
rm -rf "$work/layers"
mkdir -p "$work/layers" "$images"/{blobs,manifests}
cd "$work/layers"
unpack bash bind9-dnsutils busybox-static curl etcd-server iproute2 libc-bin netcat-openbsd

install -D -t base/bin root/bin/busybox
for name in $(base/bin/busybox --list | grep -vx busybox); do ln -s busybox "base/bin/$name"; done
install -d -m 1777 base/tmp
mkdir -p base/{etc,home,root,usr,var/run}
ln -s ../bin base/usr/bin
printf '%s\n' root:x:0:0::/root:/bin/sh nobody:x:65534:65534::/home:/bin/false >base/etc/passwd
printf '%s\n' root:x:0: nogroup:x:65534: >base/etc/group
echo 'hosts: files dns' >base/etc/nsswitch.conf

binaries tools /bin/{bash,ip,nc.openbsd,ss} /usr/bin/{curl,dig,getent,nslookup}
mv tools/usr/local/bin/nc{.openbsd,}
mkdir tools/bin
ln -s -t tools/bin /usr/local/bin/{bash,dig}
# BusyBox's shell would prefer its own nc.
ln -s bash tools/bin/sh

install -D -t agnhost "$suite/bin/agnhost" "$suite"/source/test/images/agnhost/porter/localhost.{crt,key}
mkdir agnhost/uploads
ln -s agnhost agnhost/agnhost-2

mkdir -p web/usr/local/apache2/htdocs
echo '<html><body><h1>It works!</h1></body></html>' >web/usr/local/apache2/htdocs/index.html

install -D -m 6755 "$suite/bin/nonewprivs" nonewprivs/usr/local/bin/nnp
install -D -t nautilus "$suite"/source/test/images/nautilus/html/*
install -D -t apiserver "$suite/bin/sample-apiserver"
install -D -t pause "$suite/bin/pause"
binaries etcd /usr/bin/etcd

for layer in base tools agnhost web nonewprivs nautilus apiserver pause etcd; do
  tar -C "$layer" -cf layer.tar .
  blob layer.tar layer.v1.tar >"$layer.json"
done

image agnhost:2.21 '{"Entrypoint": ["/agnhost"], "Cmd": ["pause"]}' base tools agnhost
image busybox:1.29 '{"Cmd": ["sh"]}' base
image etcd:3.4.13-0 '{}' base etcd
image jessie-dnsutils:1.0 '{"Cmd": ["sh"]}' base tools
image nautilus:1.0 '{"Entrypoint": ["/agnhost"], "Cmd": ["test-webserver"]}' base tools agnhost nautilus
image nonewprivs:1.0 '{"Cmd": ["nnp"]}' base nonewprivs
image pause:3.2 '{"Entrypoint": ["/pause"]}' pause
# Current API servers no longer serve the version of the flow control API that 1.20 watches.
image sample-apiserver:1.17 '{"Entrypoint": ["/sample-apiserver", "--feature-gates=APIPriorityAndFairness=false"]}' base apiserver
for name in httpd:2.4.3{8,9}-alpine nginx:1.1{4,5}-alpine; do
  image "$name" '{"Cmd": ["sh", "-c", "trap \"exit 0\" TERM; httpd -f -h /usr/local/apache2/htdocs & wait"]}' base web
done

# KUBE_TEST_REPO_LIST: replaces every registry that the suite knows.
grep -oP 'yaml:"\K\w+' "$suite/source/test/utils/image/manifest.go" | sed "s|\$|: $REGISTRY/e2e|" >"$images/registries.yaml"
