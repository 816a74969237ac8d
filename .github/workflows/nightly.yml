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
        # The minor versions that upstream supports. Each runs in the newest patch release that conda-forge has.
        minor: ["1.35", "1.36", "1.37"]
    uses: ./.github/workflows/run.yml
    with:
      command: >-
        patch="$(micromamba search --json -c conda-forge 'kubernetes-server=${{ matrix.minor }}.*' |
        jq -r '.result.pkgs[].version' | sort -V | tail -n 1)" &&
        make test-releases RELEASES="v${patch:?conda-forge has no such release}"
