//! What keeps builds short: a light `xtask`, one feature set, one integration test program for each crate, and debug assertions only
//! where there are any.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};

use super::sources::files_with_extension;
use crate::{
    build,
    dependency_tree::{crates, packages},
};

/// Nothing else is compiled, RocksDB included, until `xtask` and all of these are.
const XTASK_CRATES_MAX: usize = 55;

pub fn check() -> Result<Vec<String>> {
    let mut violations = Vec::new();

    let needed = crates(&["--package=xtask", "--edges=no-dev"])?.len();
    if needed > XTASK_CRATES_MAX {
        violations
            .push(format!("xtask needs {needed} crates (at most {XTASK_CRATES_MAX}): let it run a program instead"));
    }

    let unified = crates(&["--package=xebec-features", "--target=all"])?;
    for used in crates(&["--workspace", "--target=all"])?.difference(&unified) {
        if unified.iter().any(|other| other.name == used.name && other.version == used.version) {
            violations.push(format!(
                "{} would be compiled twice: let xtask/features/Cargo.toml enable {}",
                used.name, used.features
            ));
        }
    }

    let settings = fs::read_to_string(build::root().join("Cargo.toml"))?;
    for package in packages(&["--no-deps"])? {
        let name = package["name"].as_str().context("a package has no name")?;
        let manifest = package["manifest_path"].as_str().context("a package has no manifest")?;
        let setting = format!("{name}.debug-assertions = true");
        if !settings.lines().any(|line| line == setting) && has_debug_assertions(Path::new(manifest))? {
            violations.push(format!("no build checks {name}'s debug assertions: add `{setting}` to Cargo.toml"));
        }

        let targets = package["targets"].as_array().into_iter().flatten();
        let programs = targets.filter(|target| target["kind"][0] == "test").count();
        if programs > 1 {
            violations.push(format!("{name} has {programs} integration test programs: make them modules of one"));
        }
    }
    Ok(violations)
}

fn has_debug_assertions(manifest: &Path) -> Result<bool> {
    for folder in ["src", "tests"].map(|name| manifest.with_file_name(name)).iter().filter(|folder| folder.exists()) {
        for file in files_with_extension(folder, "rs")? {
            if !file.ends_with(file!()) && fs::read_to_string(file)?.contains("debug_assert") {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
