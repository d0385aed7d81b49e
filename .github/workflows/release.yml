# See docs/how-to/make-a-release.md. Without a tag, this signs with throwaway keys and publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency: release-${{ github.ref_type }}

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  suites:
    uses: ./.github/workflows/nightly.yml

  build:
    needs: [test, suites]
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check the tag, and install the public keys
        if: github.ref_type == 'tag'
        env:
          RELEASE_PUB: ${{ vars.RELEASE_PUB }}
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          mkdir -p ~/.config/selvedge-release
          tr -d '\r' <<<"${RELEASE_PUB:?set this repository variable}" >~/.config/selvedge-release/release.pub
      - uses: ./.github/actions/prepare
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Build
        run: |
          scripts/bootstrap
          scripts/docs
          WINTUN="$(scripts/desktop-wintun)"
          export WINTUN
          if [[ $GITHUB_REF_TYPE == tag ]]; then scripts/dist --unsigned; else scripts/dist; fi
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/dist/packages/
          if-no-files-found: error
      - uses: actions/upload-artifact@v4
        with:
          name: manual
          path: target/docs/
          if-no-files-found: error

  # Apart from the build, so that no dependency runs with the secret keys or the right to publish.
  sign:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: packages
      - name: Sign
        env:
          RELEASE_PUB: ${{ vars.RELEASE_PUB }}
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
          OPENPGP_KEY: ${{ secrets.OPENPGP_KEY }}
        run: |
          keys="$(mktemp -d)"
          trap 'rm -rf "$keys"' EXIT
          tr -d '\r' <<<"$RELEASE_PUB" >"$keys/release.pub"
          echo "${RELEASE_KEY:?set this secret}" >"$keys/release.key"
          echo "${OPENPGP_KEY:?set this secret}" >"$keys/openpgp.key"
          SELVEDGE_RELEASE_KEYS="$keys" scripts/dist-sign packages "${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@v4
        with:
          name: signed
          path: packages/

  publish:
    needs: sign
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    outputs:
      latest: ${{ steps.release.outputs.latest }}
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: signed
      - run: sha256sum --check SHA256SUMS
      - name: Push the image and the charts
        run: |
          version="${GITHUB_REF_NAME#v}"
          image="ghcr.io/${GITHUB_REPOSITORY,,}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            skopeo copy "oci-archive:selvedge_${version}_$architecture.oci.tar" "docker://$image:$version-$architecture"
          done
          docker buildx imagetools create --tag "$image:$version" "$image:$version"-{amd64,arm64}
          for chart in selvedge-*.tgz; do helm push "$chart" "oci://$image/charts"; done
      - name: Create the release
        id: release
        env:
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          # A release cannot have directories.
          tar --remove-files -cf repodata.tar repodata
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$PRERELEASE" \
            --notes "See CHANGELOG.md." ./*
          latest="$(gh release list --repo "$GITHUB_REPOSITORY" --exclude-drafts --exclude-pre-releases --json tagName --jq '.[].tagName' |
            sort -V | tail -n 1)"
          echo "latest=$latest" >>"$GITHUB_OUTPUT"

  # The manual, with the apt and dnf repositories below /packages.
  site:
    if: needs.publish.outputs.latest == github.ref_name
    needs: publish
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: manual
          path: _site
      - uses: actions/download-artifact@v4
        with:
          name: signed
          path: _site/packages
      - uses: actions/upload-pages-artifact@v3
      - uses: actions/deploy-pages@v4
