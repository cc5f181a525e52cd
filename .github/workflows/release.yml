# Builds the packages of a tag such as v1.0.0. GitHub, Gitea and Forgejo all read this directory; on the last two, register runners
# with the labels below. See "Releases" in CONTRIBUTING.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # Debian 12 has the oldest C library that the packages are for. Outside GitHub, actions need the image's Node.js.
    container: node:26-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - name: Compare the tag with the version
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml ||
            { echo "Cargo.toml does not have the version of $GITHUB_REF_NAME: change it, and tag that commit"; exit 1; }
      - name: Build
        run: |
          make deb dist
          mkdir packages
          cp target/packages/rn_*.deb target/packages/rn-*.tar.gz packages
          cd packages
          sha256sum rn* >SHA256SUMS-${{ matrix.arch }}
      - uses: actions/upload-artifact@v4
        with:
          name: rn-${{ matrix.arch }}
          path: packages
          if-no-files-found: error
