//! Helm, from conda-forge.

use anyhow::Result;

use super::workstation::Workstation;
use crate::{build, conformance::programs};

/// Puts `helm` on the path, and the chart of `examples/notebook` into `./notebook`.
pub fn install(workstation: &Workstation) -> Result<()> {
    workstation.install("helm", &programs::helm()?)?;
    workstation.script(&format!("cp -r {:?} notebook", build::root().join("examples/notebook"))).map(drop)
}
