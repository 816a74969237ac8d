# Runs a command in the checkout, as root on Debian 12. The tests need namespaces, cgroups and loop devices, so the container is privileged.
name: Run

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      minutes:
        type: number
        default: 360
      runner:
        type: string
        default: ubuntu-24.04
      release-artifact:
        description: The name under which to keep the files of `make release`
        type: string
        default: ""

permissions:
  contents: read

jobs:
  run:
    runs-on: ${{ inputs.runner }}
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: debian:12
      # Overlay mounts need a file system that is not itself an overlay.
      options: >-
        --privileged --init --volume /dev:/dev --volume /lib/modules:/lib/modules:ro --volume /var/lib/khactl-lab --volume /cache
        --volume /usr/local/lib/android:/unused/android --volume /usr/share/dotnet:/unused/dotnet --volume /usr/local/.ghcup:/unused/ghcup
    env:
      KHACTL_CACHE: /cache
    steps:
      # A runner is guaranteed only 14 GB of free disk space, and the cache needs 20 GiB.
      - name: Delete the runner's unused toolchains
        if: runner.environment == 'github-hosted'
        run: find /unused -mindepth 2 -delete && df -h /cache
      - name: Install what the steps below need
        run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates curl git jq kmod make
      # A cgroup can delegate controllers only while it has no process of its own.
      - name: Provide the kernel modules and cgroup controllers for the lab's nodes
        run: |
          modprobe -a br_netfilter overlay vxlan
          cd /sys/fs/cgroup
          mkdir job
          processes="$(cat cgroup.procs)"
          for process in $processes; do
            echo "$process" >job/cgroup.procs || [ ! -d "/proc/$process" ]
          done
          echo "+cpu +cpuset +io +memory +pids" >cgroup.subtree_control
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build the released versions from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Run
        env:
          COMMAND: ${{ inputs.command }}
        run: git config --global --add safe.directory "$PWD" && bash -euo pipefail -c "$COMMAND"
      - if: inputs.release-artifact != ''
        uses: actions/upload-artifact@v7
        with:
          name: ${{ inputs.release-artifact }}
          path: /cache/release
          if-no-files-found: error
