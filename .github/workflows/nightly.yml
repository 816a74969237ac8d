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

  test-all:
    uses: ./.github/workflows/run.yml
    with:
      command: make test-all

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
    uses: ./.github/workflows/run.yml
    with:
      command: >-
        patch="$(curl -fsSL https://dl.k8s.io/release/stable-${{ matrix.minor }}.txt)" &&
        make test-releases RELEASES="${patch:?upstream has no such release}"
