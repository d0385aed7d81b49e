name: ci

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # A newer Clippy has new lints, which would fail unrelated changes.
      - name: Install the Rust version of Cargo.toml
        run: |
          version="$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
          rustup toolchain install "$version" --profile minimal --component clippy --component rustfmt
          rustup default "$version"
      # Some tests run the binary as another user.
      - run: chmod o+x "$HOME"
      - run: sudo --preserve-env env "HOME=$HOME" "PATH=$PATH" .ci/run
