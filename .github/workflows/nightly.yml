# The checks are in .ci/nightly. Each step is a job, because together they exceed the time limit of one.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v4
      # `registries` needs Karapace, which a maintainer installs by hand.
      - id: list
        run: echo "steps=$(.ci/nightly list | jq -Rnc '[inputs] - ["registries"] + ["advisories"]')" >>"$GITHUB_OUTPUT"

  nightly:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 270
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v2
      # Many steps create namespaces or cgroups, or mount file systems.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/nightly ${{ matrix.step }}
