# Publishes a release for a tag. A manual run builds and tests the packages, and publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

jobs:
  ci:
    uses: ./.github/workflows/run.yml
    with:
      command: make audit && .ci/run
      minutes: 180

  build:
    strategy:
      matrix:
        arch: [amd64, arm64]
    uses: ./.github/workflows/run.yml
    with:
      runner: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
      command: if [ "$GITHUB_REF_TYPE" = tag ]; then export KHACTL_TAG="$GITHUB_REF_NAME"; fi; make release
      release-artifact: release-${{ matrix.arch }}
      minutes: 120

  install:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        arch: [amd64, arm64]
        # The README's command as it stands, the minor versions that upstream supports, and the one that the lab runs.
        kubernetes: [default, v1.34, v1.35, v1.36, v1.37]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release-${{ matrix.arch }}
          path: release
      - name: Meet the requirements of a node
        run: |
          sudo swapoff --all
          sudo systemctl mask --now docker.socket docker.service containerd.service
          sudo rm -rf /etc/cni/net.d
          sudo apt-get update
      - name: Install the package
        run: sudo KHACTL_DISPOSABLE_HOST=1 scripts/release/host install release
      - name: Create a cluster
        env:
          KUBERNETES: ${{ matrix.kubernetes != 'default' && matrix.kubernetes || '' }}
        run: sudo KHACTL_DISPOSABLE_HOST=1 scripts/release/host init 10.78.0.100 ${KUBERNETES:+--kubernetes "$KUBERNETES"}
      - name: Check the cluster
        run: sudo KHACTL_DISPOSABLE_HOST=1 scripts/release/host check

  publish:
    if: github.event_name == 'push'
    needs: [ci, install]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      attestations: write
      contents: write
      id-token: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: release-*
          path: built
      - name: Combine the architectures
        id: merge
        run: |
          scripts/release/files merge release built/release-amd64 built/release-arm64
          echo "version=${GITHUB_REF_NAME#v}" >>"$GITHUB_OUTPUT"
      # GitHub attests for a private repository only on its Enterprise Cloud plan.
      - uses: actions/attest@v4
        if: ${{ !github.event.repository.private }}
        with:
          subject-checksums: release/SHA256SUMS
      - uses: actions/attest@v4
        if: ${{ !github.event.repository.private }}
        with:
          subject-path: release/*amd64.deb, release/*x86_64.rpm, release/khactl-[0-9]*amd64.tar.gz
          sbom-path: release/khactl-${{ steps.merge.outputs.version }}-linux-amd64.cdx.json
      - uses: actions/attest@v4
        if: ${{ !github.event.repository.private }}
        with:
          subject-path: release/*arm64.deb, release/*aarch64.rpm, release/khactl-[0-9]*arm64.tar.gz
          sbom-path: release/khactl-${{ steps.merge.outputs.version }}-linux-arm64.cdx.json
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: >-
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "khactl ${GITHUB_REF_NAME#v}"
          --notes-file release/NOTES.md release/khactl* release/SHA256SUMS
