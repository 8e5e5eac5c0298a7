//! No locked crate has a RustSec advisory that `deny.toml` does not excuse.

use anyhow::{Result, ensure};
use xebec_machine::shell;

use crate::build::{plain_cargo, run_visibly};

const PROGRAM: &str = "cargo-deny";

/// `cargo xtask advisories`.
pub fn require() -> Result<()> {
    ensure!(shell::find_program(PROGRAM).is_some(), "{PROGRAM} is missing: cargo install --locked {PROGRAM}");
    run_visibly(&mut plain_cargo(&["deny", "--locked", "check", "advisories"]))
}

/// The database is not in a package registry, so a machine that can build Xebec may be unable to get it.
pub fn check() -> Option<String> {
    if !plain_cargo(&["deny", "fetch", "db"]).output().is_ok_and(|output| output.status.success()) {
        eprintln!("tidy: skipped advisories: {PROGRAM} is not installed, or cannot fetch the RustSec database");
        return None;
    }
    require().err().map(|error| error.to_string())
}
