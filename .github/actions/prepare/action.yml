name: prepare
description: Prepares an Ubuntu runner for building and testing
runs:
  using: composite
  steps:
    # A newer Clippy has new lints, and scripts/tool pins cargo-zigbuild and Zig to versions that work with this Rust.
    - name: Install the Rust version of Cargo.toml
      shell: bash
      run: |
        version="$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
        rustup toolchain install "$version" --profile minimal --component clippy --component rustfmt
        rustup default "$version"
    - name: Let tests run the binary as another user, and in user namespaces
      shell: bash
      run: |
        chmod o+x "$HOME"
        sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
