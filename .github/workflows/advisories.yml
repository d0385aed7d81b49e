# Advisories appear without any change here, so they are checked on a schedule and never block a pull request.
name: advisories

on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: cargo deny check advisories
        run: |
          "$(scripts/tool cargo-deny)" --locked check advisories
