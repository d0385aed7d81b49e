# Every suite of `make test-all`, each on a runner of its own. A release waits for them too.
name: nightly

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: echo "suites=$(scripts/test-all --list | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  suite:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    steps:
      # Released builds and charts come from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # Some suites create Debian machines.
      - run: sudo apt-get update && sudo apt-get install --yes debian-archive-keyring
      - run: sudo --preserve-env env "HOME=$HOME" "PATH=$PATH" make "$SUITE"
        env:
          SUITE: ${{ matrix.suite }}
