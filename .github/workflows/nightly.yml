name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  chaos:
    name: chaos (${{ matrix.name }})
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: store, flag: --members=3}
          - {name: five, flag: --members=5}
          - {name: cluster, flag: --reference}
          - {name: installed, flag: --installed}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # Each run draws its own seed, and prints it.
      - run: .github/as-root cargo xtask chaos ${{ matrix.flag }} --time 30m --out chaos-runs
      # The run's files are root's, and the upload rejects some characters in their names.
      - if: failure()
        run: sudo tar -czf chaos-runs.tar.gz chaos-runs
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: chaos-${{ matrix.name }}
          path: chaos-runs.tar.gz

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # The time is for each target. The default seed is fixed, so every night would try the same inputs.
      - run: .github/as-root cargo xtask fuzz --seconds 240 --seed "$GITHUB_RUN_NUMBER" --out fuzz-findings
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: fuzz-findings
          path: fuzz-findings

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: cargo install --locked cargo-deny@0.19.0
      - run: cargo xtask advisories
