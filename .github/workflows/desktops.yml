# Builds the client on Linux, as a release does, then installs, tests, upgrades and removes it on real systems.
name: desktops

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions: {}

concurrency:
  group: desktops-${{ github.ref }}
  cancel-in-progress: true

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        system: [windows, macos-arm64, macos-amd64]
    env:
      SYSTEM: ${{ matrix.system }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: scripts/bootstrap
      - name: Build and pack
        run: |
          program="$(scripts/desktop-build "$SYSTEM")"
          mkdir packages
          if [[ $SYSTEM == windows ]]; then
            WINTUN="$(scripts/desktop-wintun)"
            WINTUN="$WINTUN" scripts/desktop-msi "$program" packages/selvedge-client.msi
            # Each package has its own product code, so Windows treats this one as an upgrade.
            WINTUN="$WINTUN" scripts/desktop-msi "$program" packages/upgrade.msi
          else
            scripts/desktop-archive packages "${SYSTEM#macos-}" "$program"
          fi
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.system }}
          path: packages/
          if-no-files-found: error

  cluster:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build the broker for WSL
        run: |
          rustup default "$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
          scripts/bootstrap
          cp "$(scripts/dist-build amd64)" e2e/tests/desktops/
      - uses: actions/upload-artifact@v4
        with:
          name: windows-test
          path: e2e/tests/desktops/

  windows:
    needs: [build, cluster]
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: windows*
          merge-multiple: true
      - run: ./windows.ps1
      - name: Show the logs
        if: ${{ failure() }}
        run: Get-Content *.log, C:\ProgramData\Selvedge\client\client.log -ErrorAction Continue

  # There is no broker for macOS, so the service only waits for a sign-in. The self-test resolves a private name.
  macos:
    needs: build
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        include:
          - { system: macos-arm64, runner: macos-15 }
          - { system: macos-amd64, runner: macos-15-intel }
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: ${{ matrix.system }}
      - name: Install
        id: install
        run: |
          tar -xzf selvedge_*.macos.tar.gz --strip-components=1
          sudo sh install.sh cluster.invalid
          plutil -lint example.mobileconfig /Library/Preferences/selvedge.client.plist /Library/LaunchAgents/selvedge.page.plist
      - name: Self-test
        run: |
          # The user's page would compete with the self-test for the proxy setting.
          launchctl bootout "gui/$(id -u)/selvedge.page" || true
          sudo selvedge-client selftest --all
      - name: Install the service, and upgrade
        timeout-minutes: 3
        run: |
          service_pid() { sudo launchctl print system/selvedge.client | awk '$1 == "pid" { print $3 }'; }
          wait_for_service() {
            until python3 -c 'import socket; socket.socket(socket.AF_UNIX).connect("/var/run/selvedge-client.sock")'; do sleep 1; done
          }
          sudo sh install.sh --service
          wait_for_service
          before="$(service_pid)"
          sudo sh install.sh
          while [[ $(service_pid) == "$before" ]]; do sleep 1; done
          wait_for_service
          test "$(plutil -extract Cluster raw /Library/Preferences/selvedge.client.plist)" = cluster.invalid
      - name: Remove
        if: ${{ !cancelled() && steps.install.outcome == 'success' }}
        run: |
          sudo sh /Library/Selvedge/uninstall.sh
          test ! -e /Library/Selvedge
          test ! -e /Library/LaunchDaemons/selvedge.client.plist
          test -z "$(compgen -G '/etc/resolver/selvedge.*')"
          test ! -L /usr/local/bin/selvedge-client
