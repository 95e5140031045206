# The checks are in .ci/nightly. Each step is a job, because together they exceed the time limit of one.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-24.04
    timeout-minutes: 270
    strategy:
      fail-fast: false
      matrix:
        step: [seeds, sabotages, costs, assertions, coverage, release, package, bed, engines, tenants, loom, fuzz, advisories]
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - if: matrix.step != 'bed' && matrix.step != 'tenants'
        run: .ci/nightly ${{ matrix.step }}
      # The fault bed creates namespaces and mounts file systems. The suite of tenants creates cgroups.
      - if: matrix.step == 'bed' || matrix.step == 'tenants'
        run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/nightly ${{ matrix.step }}
