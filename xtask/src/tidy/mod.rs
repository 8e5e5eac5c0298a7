//! `cargo xtask tidy`: the project's rules that can be checked mechanically.

mod dependencies;
mod go;
mod sizes;
mod sources;

use anyhow::{Result, bail};

use crate::build::{self, cargo, run_visibly};

/// Checks every rule and reports every violation.
pub fn run() -> Result<()> {
    build::install_missing(build::Need::Build)?;
    let mut violations = Vec::new();
    violations.extend(dependencies::check()?);
    violations.extend(go::check()?);
    violations.extend(sizes::check()?);
    violations.extend(sources::check()?);
    for violation in &violations {
        eprintln!("tidy: {violation}");
    }
    if !violations.is_empty() {
        bail!("{} rules broken", violations.len());
    }
    crate::dashboard::lint()?;
    run_visibly(&mut cargo(&["fmt", "--all", "--check"])?)?;
    run_visibly(&mut cargo(&["clippy", "--workspace", "--all-targets", "--quiet", "--", "-D", "warnings"])?)?;
    println!("tidy");
    Ok(())
}
