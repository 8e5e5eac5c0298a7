//! The first build with a profile: RocksDB and the Rust crates side by side, with progress.

use std::{
    collections::BTreeSet,
    io::{self, BufRead as _, BufReader, IsTerminal as _},
    process::{Command, Stdio},
    thread,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::{build::run_visibly, dependency_tree, rocksdb};

/// Crates between two lines of progress.
const PROGRESS_STEP: usize = 50;

/// Builds RocksDB while `libraries` compiles everything that needs no linking.
pub fn run(rocksdb: &rocksdb::Library, mut libraries: Command) -> Result<()> {
    eprintln!("first build: RocksDB and all crates, ten minutes or more on two cores; if interrupted, it resumes");
    thread::scope(|scope| {
        let native = scope.spawn(|| rocksdb.build());
        // On a terminal, cargo has a progress bar of its own.
        let rust = if io::stderr().is_terminal() { run_visibly(&mut libraries) } else { run_counting(libraries) };
        native.join().expect("the build returns its errors").and(rust)
    })
}

fn run_counting(mut command: Command) -> Result<()> {
    let total = dependency_tree::crates(&["--package=xebec-cli", "--edges=no-dev"])?.len();
    command.arg("--message-format=json-render-diagnostics").stdout(Stdio::piped());
    let mut cargo = command.spawn().context("cannot run cargo")?;

    let mut compiled = BTreeSet::new();
    for line in BufReader::new(cargo.stdout.take().expect("it is piped")).lines() {
        let message: Value = serde_json::from_str(&line?).unwrap_or_default();
        let is_new = message["reason"] == "compiler-artifact" && compiled.insert(message["package_id"].to_string());
        if is_new && compiled.len() % PROGRESS_STEP == 0 {
            eprintln!("Rust: {} of {total} crates compiled; the largest come last", compiled.len());
        }
    }

    ensure!(cargo.wait()?.success(), "`cargo build` failed");
    Ok(())
}
