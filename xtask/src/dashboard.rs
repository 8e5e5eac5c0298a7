//! The JavaScript tools of the dashboard: its linter and type checker, and what its browser tests need.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use xebec_machine::shell;

use crate::build;

/// As `engines` in `dashboard/package.json`.
const NODE_MIN: u32 = 26;

fn npm(args: &[&str]) -> Result<()> {
    let mut npm = Command::new("npm");
    npm.current_dir(build::root().join("dashboard")).args(args);
    ensure!(npm.status().context("failed to run npm")?.success(), "`npm {}` failed in dashboard/", args.join(" "));
    Ok(())
}

fn install_modules() -> Result<()> {
    build::install_optional(&[("node", "nodejs"), ("npm", "npm")]);
    npm(&["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--silent"])
}

/// ESLint on all JavaScript, and TypeScript's checker on what the browser gets.
pub fn lint() -> Result<()> {
    install_modules()?;
    npm(&["run", "--silent", "lint"])
}

/// Installs what the browser tests need, or says what this machine lacks.
pub fn prepare_browser_tests() -> Result<()> {
    build::install_optional(&[("node", "nodejs")]);
    let version = shell::run("node", &["--version"]).context("Node.js is not installed")?;
    let version = version.trim();
    let major: u32 = version.trim_start_matches('v').split('.').next().unwrap_or_default().parse()?;
    ensure!(major >= NODE_MIN, "they need Node.js {NODE_MIN} or later, not {version}");

    build::install_optional(&[("chromium", "chromium")]);
    ensure!(shell::succeeds("chromium", &["--version"]), "chromium is not installed");
    install_modules()
}
