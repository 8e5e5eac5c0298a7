//! `cargo xtask record-exported`: writes a program that uses every item that a release exports (docs/compatibility.md).
//!
//! The program is committed below `deprecated/promise`, and compiled with the tests from then on. So the compiler reports each
//! later change that would break a program of that release.
//!
//! What is `#[doc(hidden)]`, or only reachable through a module that is, is internal, and is left out.

mod modules;
mod paths;
mod program;
mod qualify;
#[cfg(test)]
mod tests;

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::Value;

use crate::{
    build::{self, plain_cargo},
    dependency_tree,
};
use modules::Modules;

/// The crate of the programs.
const PROGRAMS: &str = "deprecated/promise/src";

#[derive(Args)]
pub struct Flags {
    /// The release's checkout [default: this one]
    checkout: Option<PathBuf>,
    /// The packages that the release offers to other programs
    #[arg(long, value_delimiter = ',', default_value = "xebec-cel,xebec-scheduler-core")]
    packages: Vec<String>,
}

pub fn record(flags: Flags) -> Result<()> {
    let checkout = fs::canonicalize(flags.checkout.unwrap_or_else(build::root)).context("no such checkout")?;
    let manifest = format!("--manifest-path={}", checkout.join("Cargo.toml").display());
    let packages = dependency_tree::packages(&["--no-deps", &manifest])?;

    let has_generated_code = flags.packages.iter().any(|name| name == "xebec-proto");
    let mut modules = Modules::new(if has_generated_code { generated_code(&manifest)? } else { PathBuf::new() });
    let mut version = "";
    for name in &flags.packages {
        let package = packages.iter().find(|package| package["name"] == **name);
        let package = package.with_context(|| format!("the checkout has no package {name}"))?;
        let mut targets = package["targets"].as_array().into_iter().flatten();
        let library =
            targets.find(|target| target["kind"][0] == "lib").with_context(|| format!("{name} has no library"))?;

        version = package["version"].as_str().unwrap_or_default();
        let root = Path::new(library["src_path"].as_str().unwrap_or_default());
        modules.add_crate(library["name"].as_str().unwrap_or_default(), root)?;
    }

    let module = format!("release_{}", version.replace('.', "_"));
    let dir = build::root().join(PROGRAMS).join(&module);
    fs::create_dir_all(&dir)?;
    let mut declarations = program::HEADER.to_owned();
    for (krate, text) in program::of_crates(&modules) {
        fs::write(dir.join(format!("{krate}.rs")), text)?;
        declarations += &format!("mod {krate};\n");
    }
    fs::write(dir.join("mod.rs"), declarations)?;

    println!("wrote {PROGRAMS}/{module}; declare it in {PROGRAMS}/lib.rs");
    Ok(())
}

/// The directory of the code that is generated from the checkout's `.proto` files.
fn generated_code(manifest: &str) -> Result<PathBuf> {
    let arguments = ["check", "--package=xebec-proto", "--message-format=json", manifest];
    let output = plain_cargo(&arguments).output().context("cannot run cargo")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let messages = String::from_utf8(output.stdout)?;
    let out_dir = |line: &str| {
        let message: Value = serde_json::from_str(line).ok()?;
        let dir = message["out_dir"].as_str()?;
        message["package_id"].as_str()?.contains("#xebec-proto@").then(|| dir.into())
    };
    messages.lines().find_map(out_dir).context("cargo reported no build script of xebec-proto")
}
