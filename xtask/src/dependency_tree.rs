//! What cargo knows about the workspace's dependencies.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::build::plain_cargo;

/// A crate as a build compiles it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Crate {
    pub name: String,
    pub version: String,
    /// Separated by commas.
    pub features: String,
}

/// The crates that `cargo tree` lists with these arguments.
pub fn crates(args: &[&str]) -> Result<BTreeSet<Crate>> {
    let tree = output(&[&["tree", "--prefix=none", "--format={f} {p}"], args].concat())?;
    let parse = |line: &str| {
        let mut words = line.split(' ');
        let features = words.next()?.to_owned();
        let name = words.next()?.to_owned();
        let version = words.next()?.trim_start_matches('v').to_owned();
        Some(Crate { name, version, features })
    };
    Ok(tree.lines().filter_map(parse).collect())
}

/// The packages that `cargo metadata` lists with these arguments.
pub fn packages(args: &[&str]) -> Result<Vec<Value>> {
    let metadata = output(&[&["metadata", "--format-version=1"], args].concat())?;
    let mut metadata: Value = serde_json::from_str(&metadata).context("cargo metadata")?;
    serde_json::from_value(metadata["packages"].take()).context("cargo metadata names no packages")
}

fn output(args: &[&str]) -> Result<String> {
    let output = plain_cargo(args).output().context("cannot run cargo")?;
    ensure!(output.status.success(), "cargo {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
