//! What keeps builds short: a light `xtask`, one feature set, and one integration test program for each crate.

use anyhow::Result;

use crate::dependency_tree::{crates, packages};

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

    for package in packages(&["--no-deps"])? {
        let targets = package["targets"].as_array().into_iter().flatten();
        let programs = targets.filter(|target| target["kind"][0] == "test").count();
        if programs > 1 {
            violations.push(format!(
                "{} has {programs} integration test programs: make them modules of one",
                package["name"]
            ));
        }
    }
    Ok(violations)
}
