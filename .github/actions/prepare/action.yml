name: prepare
description: Prepares an Ubuntu runner for building and testing
runs:
  using: composite
  steps:
    # A newer Clippy has new lints.
    - name: Install the Rust version of Cargo.toml
      shell: bash
      run: |
        version="$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
        rustup toolchain install "$version" --profile minimal --component clippy --component rustfmt
        rustup default "$version"
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: 25
    - name: Let tests run the binary as another user, and in user namespaces
      shell: bash
      run: |
        chmod o+x "$HOME"
        sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
