//! Programs with failpoints.

use std::path::PathBuf;

use anyhow::Result;

use crate::build::{cargo, run_visibly, target_dir};

/// Builds the `xebec` that has failpoints (`cli/examples/mutable.rs`); `$XEBEC_MUTABLE` names one to use instead.
pub fn mutable() -> Result<PathBuf> {
    if let Some(binary) = std::env::var_os("XEBEC_MUTABLE") {
        return Ok(binary.into());
    }
    run_visibly(&mut cargo(&["build", "--package=xebec-cli", "--example=mutable"])?)?;
    Ok(target_dir().join("debug/examples/mutable"))
}

/// Builds the simulator that has failpoints; `$XEBEC_MUTABLE_SIMULATOR` names one to use instead.
pub fn simulator() -> Result<PathBuf> {
    if let Some(binary) = std::env::var_os("XEBEC_MUTABLE_SIMULATOR") {
        return Ok(binary.into());
    }
    run_visibly(&mut cargo(&["build", "--package=xebec-store-sim"])?)?;
    Ok(target_dir().join("debug/xebec-store-sim"))
}
