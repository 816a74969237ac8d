name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  audit:
    uses: ./.github/workflows/run.yml
    with:
      command: make audit
      minutes: 30

  # These are the parts of `make test-all`. Together they may exceed the six hours that a job has.
  test-all:
    strategy:
      fail-fast: false
      matrix:
        part:
          - test-long GROUP=unit
          - test-long GROUP=data
          - test-long GROUP=lifecycle
          - test-long GROUP=nodes
          - test-long GROUP=cluster
          - test-bench
          - test-upgrade
          - test-rollout
          - test-releases BRIEF=1
    uses: ./.github/workflows/run.yml
    with:
      command: make ${{ matrix.part }}

  chaos:
    uses: ./.github/workflows/run.yml
    with:
      command: make chaos

  test-releases:
    strategy:
      fail-fast: false
      matrix:
        # The minor versions that upstream supports. Each runs in its newest patch release.
        minor: ["1.35", "1.36", "1.37"]
        # New clusters get etcd 3.6, and upgraded ones may still have 3.5.
        etcd: ["3.6.18"]
        include:
          - {minor: "1.35", etcd: "3.5.30"}
    uses: ./.github/workflows/run.yml
    with:
      command: >-
        patch="$(curl -fsSL https://dl.k8s.io/release/stable-${{ matrix.minor }}.txt)" &&
        KHACTL_ETCD=${{ matrix.etcd }} make test-releases RELEASES="${patch:?upstream has no such release}"
