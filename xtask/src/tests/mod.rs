//! `cargo xtask test`: every test in one command.

use std::{fs, io::Write as _, path::PathBuf, process::Command, time::Instant};

use anyhow::{Context as _, Error, Result, ensure};
use xebec_machine::{kubectl, preflight, shell, skip};

use crate::{
    build::{self, Need, Profile, cargo, run_visibly},
    conformance::programs,
    dashboard, failpoints,
    kubernetes_release::GENERATOR,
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

/// Lists tests that were left out as a whole.
fn list_as_skipped(tests: &str, reason: &Error) -> Result<()> {
    let mut log = fs::File::options().append(true).open(skip_log())?;
    Ok(writeln!(log, "{tests}: {reason:#}")?)
}

/// Whether tests can run. If their prerequisite is missing they are listed as skipped, or fail where skipping is forbidden.
fn can_run(tests: &str, prerequisite: Result<()>) -> Result<bool> {
    match prerequisite {
        Ok(()) => Ok(true),
        Err(reason) if skip::is_forbidden() => Err(reason.context(format!("{tests} would be skipped"))),
        Err(reason) => list_as_skipped(tests, &reason).map(|()| false),
    }
}

/// Programs that tests use or compare with, and the Debian package of each.
const PROGRAMS: [(&str, &str); 3] = [("etcd", "etcd-server"), ("etcdctl", "etcd-client"), ("openssl", "openssl")];

/// The tests that also run against etcd's newest release: responses, hashes, snapshots and migration.
const COMPARISONS: [&str; 6] = [
    "differential::",
    "operate::hash::",
    "operate::snapshot::",
    "operate::migrate::",
    "operate::restore::etcds_own",
    "operate::restore::a_member_goes_on",
];

/// Compares with etcd's newest release as well, where that can be built.
fn compare_with_newest_etcd() -> Result<()> {
    let programs = match build::etcd() {
        Ok(programs) => programs,
        // No failure under XEBEC_NO_SKIP: the same tests have just run against the system's etcd, and this one depends on a
        // download.
        Err(error) => return list_as_skipped(&format!("comparison with etcd {}", build::ETCD_VERSION), &error),
    };

    let mut command = tests(&["--package=xebec-store-internal", "--test=integration", "--quiet", "--"])?;
    command.args(COMPARISONS).env("ETCD_BIN", programs.join("etcd")).env("ETCDUTL_BIN", programs.join("etcdutl"));
    run_visibly(&mut command)
}

/// The Go tests of `cargo xtask kubernetes-release`. Their package needs only Go's standard library.
fn test_release_review() -> Result<()> {
    let go = shell::find_program("go").map(drop).context("Go is not installed");
    if can_run("the tests of the schema generator", go)? {
        let status = programs::go_test(GENERATOR, &["./review"])?.status().context("failed to run go")?;
        ensure!(status.success(), "the tests of {GENERATOR} failed");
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

fn run_all(quick: bool) -> Result<()> {
    ensure!(
        quick || preflight::is_root(),
        "tests with containers need root; `cargo xtask test --quick` runs the others"
    );
    build::install_missing(if quick { Need::Build } else { Need::Cluster })?;
    build::install_optional(&PROGRAMS);

    let started = Instant::now();
    let steps = if quick { 3 } else { 4 };
    let announce = |step: u32, title: &str| {
        eprintln!("[{step}/{steps}] {title} ({} min so far)", started.elapsed().as_secs() / 60);
    };

    announce(1, "compiling the tests");
    run_visibly(&mut tests(&["--workspace", "--no-run"])?)?;

    announce(2, "the tests of every crate");
    let mut command = tests(&["--workspace", "--quiet", "--no-fail-fast", "--"])?;
    if quick {
        command.arg("--skip=containerd::");
    }
    run_visibly(&mut command)?;
    test_release_review()?;

    announce(3, "the store beside etcd's newest release");
    compare_with_newest_etcd()?;
    if quick {
        return Ok(());
    }

    announce(4, "clusters with real containers, chaos runs, and the dashboard in a browser");
    let mut command = cluster_tests()?;
    build::install_optional(&[("kubectl", "kubernetes-client")]);
    if !can_run("the tests of the reference cluster and the dashboard", kubectl::check())? {
        command.args(["--skip=reference_cluster::", "--skip=dashboard::"]);
    } else if !can_run("the dashboard's browser tests", dashboard::prepare_browser_tests())? {
        command.arg("--skip=dashboard::");
    }
    run_visibly(&mut command)
}

/// `cargo xtask dashboard`.
pub fn dashboard() -> Result<()> {
    build::install_missing(Need::Cluster)?;
    kubectl::check()?;
    dashboard::prepare_browser_tests().context("the browser tests cannot run")?;
    run_visibly(cluster_tests()?.arg("dashboard::"))
}

/// The test programs that make hosts and mounts on this machine. Cargo leaves them out unless they are named.
pub const CLUSTER_TESTS: [&str; 2] = ["--test=clusters", "--test=mounted"];

fn cluster_tests() -> Result<Command> {
    preflight::check_kernel()?;
    let mut command = tests(&["--workspace"])?;
    command.args(CLUSTER_TESTS).args(["--", "--nocapture", "--test-threads=1"]);
    command.env("XEBEC_BINARY", build::xebec(Profile::Dev)?).env("XEBEC_MUTABLE", failpoints::mutable()?);
    Ok(command)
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
