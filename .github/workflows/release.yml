# Publishes the draft of a tag, if its files are those that passed `cargo xtask release-check`. Nothing is built here:
# another build would be another binary.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  publish:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/checkout@v6
      # The checkout may have replaced the tag by one without its message.
      - run: git fetch --force origin "refs/tags/$GITHUB_REF_NAME:refs/tags/$GITHUB_REF_NAME"
      - run: gh release download "$GITHUB_REF_NAME" --dir "$RUNNER_TEMP/packages"
      - run: .github/verify-release "$GITHUB_REF_NAME" "$RUNNER_TEMP/packages"
      - run: gh release edit "$GITHUB_REF_NAME" --draft=false --verify-tag
