//! `cargo xtask test`: every test in one command.

use std::{fs, io::Write as _, path::PathBuf, process::Command};

use anyhow::{Context as _, Result};
use xebec_machine::{preflight, skip};

use crate::{
    build::{self, Need, Profile, cargo, run_visibly},
    dashboard, failpoints,
};

/// `cargo test`, without backtraces for returned errors: they would push the message out of sight.
fn tests(args: &[&str]) -> Result<Command> {
    let mut command = cargo(&["test"])?;
    command.args(args).env("RUST_LIB_BACKTRACE", "0").env(skip::LOG_VARIABLE, skip_log());
    Ok(command)
}

/// The file in which skipped tests leave their names.
fn skip_log() -> PathBuf {
    build::target_dir().join("skipped-tests.txt")
}

/// The tests that also run against etcd's newest release: responses, hashes, snapshots and migration.
const COMPARISONS: [&[&str]; 2] = [
    &["--test", "differential"],
    &[
        "--test",
        "operate",
        "--",
        "hash::",
        "snapshot::",
        "migrate::",
        "restore::etcds_own",
        "restore::a_member_goes_on",
    ],
];

/// Compares with etcd's newest release as well, where that can be built.
fn compare_with_newest_etcd() -> Result<()> {
    let programs = match build::etcd() {
        Ok(programs) => programs,
        Err(error) => {
            // Listed, but no failure under XEBEC_NO_SKIP: the same tests have just run against the system's etcd, and this
            // one depends on a download.
            let mut log = fs::File::options().append(true).open(skip_log())?;
            writeln!(log, "comparison with etcd {}: {error:#}", build::ETCD_VERSION)?;
            return Ok(());
        }
    };
    for comparison in COMPARISONS {
        let mut command = tests(&["--workspace", "--quiet"])?;
        command.args(comparison).env("ETCD_BIN", programs.join("etcd")).env("ETCDUTL_BIN", programs.join("etcdutl"));
        run_visibly(&mut command)?;
    }
    Ok(())
}

/// Runs the tests, then lists those that were skipped.
pub fn run(quick: bool) -> Result<()> {
    let log = skip_log();
    fs::create_dir_all(build::target_dir())?;
    fs::write(&log, "").with_context(|| format!("failed to write {}", log.display()))?;
    let result = run_all(quick);
    let skipped = fs::read_to_string(&log).with_context(|| format!("failed to read {}", log.display()))?;
    println!("{}", skip_summary(&skipped));
    result
}

fn skip_summary(log: &str) -> String {
    let mut lines: Vec<_> = log.lines().collect();
    lines.sort_unstable();
    lines.dedup();
    if lines.is_empty() {
        return "no test was skipped".to_owned();
    }
    format!("{} skipped:\n  {}", lines.len(), lines.join("\n  "))
}

/// Runs the tests of every crate, some twice to compare with two versions of etcd, then the reference cluster with real
/// containers, the chaos runs' disks, one short chaos run, and the dashboard.
fn run_all(quick: bool) -> Result<()> {
    build::install_missing(Need::Tests)?;
    run_visibly(&mut tests(&["--workspace", "--quiet"])?)?;
    compare_with_newest_etcd()?;
    if quick {
        return Ok(());
    }
    // Separately, since nothing else may be built with this feature.
    run_visibly(tests(&["--quiet"])?.args(failpoints::FEATURES).args(["--test", "failpoints"]))?;
    preflight::check_kernel()?;
    let binary = build::xebec(Profile::Dev)?;
    let mut command = tests(&[
        "--workspace",
        "--features",
        "xebec-chaos/real-hosts",
        "--test",
        "reference_cluster",
        "--test",
        "chaos_run",
        "--test",
        "mounted",
        "--",
        "--nocapture",
        "--test-threads=1",
    ])?;
    command.env("XEBEC_BINARY", &binary);
    run_visibly(&mut command)?;
    dashboard::test(&binary)
}

#[cfg(test)]
mod summary_tests {
    use super::skip_summary;

    #[test]
    fn skipped_tests_are_listed_once_each() {
        assert_eq!(skip_summary(""), "no test was skipped");
        assert_eq!(skip_summary("b: x\na: y\nb: x\n"), "2 skipped:\n  a: y\n  b: x");
    }
}
