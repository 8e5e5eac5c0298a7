name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/setup-node@v6
        with:
          node-version-file: dashboard/package.json
      - run: .github/as-root cargo xtask test

  tidy:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/setup-node@v6
        with:
          node-version-file: dashboard/package.json
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - run: .github/as-root cargo xtask tidy
        env:
          XEBEC_NO_SKIP: "1"
