//! `cargo xtask tidy`: the project's rules that can be checked mechanically.

pub mod advisories;
mod build_cost;
mod cycles;
mod dependencies;
mod deprecations;
mod field_names;
mod go;
mod java;
mod missing_gates;
mod provisioning;
mod setting_classes;
mod sizes;
mod sources;
mod tokens;
mod upstream_fixes;

use anyhow::{Result, bail};

use crate::{
    build::{self, Profile, plain_cargo, run_visibly},
    tests::CLUSTER_TESTS,
};

/// Checks every rule and reports every violation.
pub fn run(quick: bool) -> Result<()> {
    build::install_missing(build::Need::Build)?;
    let mut violations = Vec::new();
    violations.extend(dependencies::check()?);
    violations.extend(build_cost::check()?);
    violations.extend(crate::dist::licenses::check()?);
    violations.extend(sizes::check()?);
    violations.extend(sources::check()?);
    violations.extend(deprecations::check()?);
    violations.extend(cycles::check()?);
    violations.extend(field_names::check()?);
    violations.extend(missing_gates::check()?);
    violations.extend(setting_classes::check()?);
    violations.extend(upstream_fixes::check()?);
    if !quick {
        violations.extend(advisories::check());
        violations.extend(go::check()?);
        violations.extend(java::check());
        violations.extend(provisioning::check());
    }

    for violation in &violations {
        eprintln!("tidy: {violation}");
    }
    if !violations.is_empty() {
        bail!("{} rules broken", violations.len());
    }

    if !quick {
        lint()?;
    }
    println!("tidy");
    Ok(())
}

fn lint() -> Result<()> {
    crate::dashboard::lint()?;
    run_visibly(&mut plain_cargo(&["fmt", "--all", "--check"]))?;
    // `--all-targets` leaves out the test programs that must be named.
    for targets in [&["--all-targets"][..], &CLUSTER_TESTS] {
        let mut clippy = Profile::Dev.cargo_without_linking(&["clippy", "--workspace", "--quiet"])?;
        run_visibly(clippy.args(targets).args(["--", "-D", "warnings"]))?;
    }
    Ok(())
}
