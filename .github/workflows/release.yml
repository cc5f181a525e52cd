# Publishes the packages of a tag such as v1.1.0, with their checksums, as a release on GitHub. See "Releases" in CONTRIBUTING.md.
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
    # What is built on a later Debian does not start on older machines.
    container: node:26-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
      - name: Compare the tag with the version
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml ||
            { echo "Cargo.toml does not have the version of $GITHUB_REF_NAME: change it, and tag that commit"; exit 1; }
      - name: Build
        run: |
          make deb rpm dist
          mkdir packages
          cp target/packages/rn_*.deb target/packages/rn-*.rpm target/packages/rn-*.tar.gz packages
      - uses: actions/upload-artifact@v4
        with:
          name: rn-${{ matrix.arch }}
          path: packages
          if-no-files-found: error

  release:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          path: packages
          merge-multiple: true
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          (cd packages && sha256sum rn* >SHA256SUMS)
          # The notes are the changelog's first section, with links that work outside of the repository.
          awk '/^## /{ section++; next } section == 1' CHANGELOG.md |
            sed -E "s#\]\(([^):]*)\)#]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)#g" >notes.md
          case $GITHUB_REF_NAME in *-*) prerelease=true ;; *) prerelease=false ;; esac
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease=$prerelease --title "rn ${GITHUB_REF_NAME#v}" \
            --notes-file notes.md packages/*
