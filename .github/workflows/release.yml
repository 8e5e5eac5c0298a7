name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    # On Debian 12 the binary needs no glibc beyond 2.34, and the PGO profile counts only with the compiler that took it.
    container: rust:1.100.1-bookworm
    timeout-minutes: 240
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Check the tag and the PGO profile
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has the version $version"
            exit 1
          fi
          if ! { rustc --version; echo "Cargo.lock $(sha256sum Cargo.lock | cut -d' ' -f1)"; } | diff - cli/profile/origin; then
            echo "::error::the PGO profile is stale; run cargo xtask profile"
            exit 1
          fi
      # In a container, git rejects a checkout that belongs to another user.
      - run: XEBEC_COMMIT="${GITHUB_SHA:0:7}" cargo xtask dist --portable
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  # Apart from the build, so that no dependency's build script sees a token that can write.
  draft:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: packages
          path: packages
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Xebec ${GITHUB_REF_NAME#v}" --notes "" packages/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
