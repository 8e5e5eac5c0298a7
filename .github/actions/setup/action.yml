name: Set up
description: Installs Rust and Go, and restores RocksDB, the tools and the dependencies that an earlier run compiled.

runs:
  using: composite
  steps:
    - name: Install Rust
      shell: bash
      run: |
        rustup toolchain install
        echo "XEBEC_CACHE=$RUNNER_TEMP/xebec-cache" >>"$GITHUB_ENV"
        # A fresh clone gains nothing from incremental compilation, and it costs gigabytes.
        echo "CARGO_INCREMENTAL=0" >>"$GITHUB_ENV"
    - uses: actions/setup-go@v6
      with:
        go-version-file: xtask/robustness/go.mod
        cache: false
    - uses: actions/cache@v5
      with:
        path: ${{ runner.temp }}/xebec-cache
        # By job, since jobs build RocksDB with different profiles.
        key: ${{ github.job }}-${{ hashFiles('Cargo.lock', 'xtask/src/rocksdb.rs') }}
        restore-keys: ${{ github.job }}-
    # The crates of the registry, as sources and compiled. Xebec's own are left out: every commit changes them.
    - uses: Swatinem/rust-cache@v2
      with:
        # Pull requests read the cache of main, and would push it out with their own.
        save-if: ${{ github.ref == 'refs/heads/main' }}
