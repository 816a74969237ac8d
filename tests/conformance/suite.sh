#!/usr/bin/env bash
# Compiles the e2e suite and the binaries of its images from Debian 12's Kubernetes source. Run by scripts/suites/conformance.
set -euo pipefail
. tests/conformance/common.sh

tree=$work/gopath/src/k8s.io/kubernetes
package bookworm golang-1.19-go
package bookworm golang-1.19-src
# trim.py needs an unmodified tree.
rm -f "$work/source.ready"
kubernetes_source
python3 tests/conformance/trim.py "$tree" "$REGISTRY"

say "compiling the suite (about 5 CPU minutes, once)"
export GOROOT=$work/bookworm/root/usr/lib/go-1.19 GOPATH=$work/gopath GOCACHE=$work/go-cache
export GO111MODULE=off GOENV=off GOFLAGS='' CGO_ENABLED=0 GOGC=400
# Unoptimized code compiles faster.
flags=(-gcflags='k8s.io/...=-N -l -dwarf=false' -ldflags='-s -w')
mkdir -p "$suite"/{bin,source}
cd "$tree"
"$GOROOT/bin/go" test -c -vet=off "${flags[@]}" -o "$suite/bin/e2e.test" ./test/e2e
"$GOROOT/bin/go" build "${flags[@]}" -o "$suite/bin/" ./test/images/{agnhost,nonewprivs} \
  ./vendor/k8s.io/sample-apiserver ./vendor/github.com/onsi/ginkgo/ginkgo
gcc -Os -static -o "$suite/bin/pause" build/pause/linux/pause.c
# For the fixtures, the images' files and upstream's list of conformance tests.
cp -r test "$suite/source/"
