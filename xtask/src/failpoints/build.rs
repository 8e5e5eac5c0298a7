//! Programs with failpoints.

use std::path::PathBuf;

use anyhow::Result;

use crate::build::{cargo, run_visibly, target_dir};

/// The features of every build with failpoints. What is built with one set of features is built once, whatever it is built for;
/// and chosen among the whole workspace, dependencies keep the features they are built with for everything else: only crates that
/// know of bugs, and what stands on them, are compiled again.
pub const FEATURES: [&str; 3] = ["--workspace", "--features", "xebec-store-sim/failpoints,xebec-cli/failpoints"];

/// Builds the `xebec` that has failpoints (`cli/examples/mutable.rs`); `$XEBEC_MUTABLE` names one to use instead.
pub fn mutable() -> Result<PathBuf> {
    if let Some(binary) = std::env::var_os("XEBEC_MUTABLE") {
        return Ok(binary.into());
    }
    run_visibly(cargo(&["build", "--quiet"])?.args(FEATURES).args(["--example", "mutable"]))?;
    Ok(target_dir().join("debug/examples/mutable"))
}

/// Builds the simulator that has failpoints; `$XEBEC_MUTABLE_SIMULATOR` names one to use instead.
pub fn simulator() -> Result<PathBuf> {
    if let Some(binary) = std::env::var_os("XEBEC_MUTABLE_SIMULATOR") {
        return Ok(binary.into());
    }
    // With the test beside it, development dependencies count, as for everything else that is built here.
    let wanted = ["--test", "failpoints", "--bin", "xebec-store-sim"];
    run_visibly(cargo(&["build", "--quiet"])?.args(FEATURES).args(wanted))?;
    Ok(target_dir().join("debug/xebec-store-sim"))
}
