//! `cargo xtask test`: every test in one command.

mod changed;
mod nextest;

use std::{collections::BTreeSet, fs, io::Write as _, path::PathBuf, process::Command, thread, time::Instant};

use anyhow::{Context as _, Error, Result, ensure};
use clap::Args;
use xebec_machine::{kubectl, preflight, shell, skip};

use crate::{
    build::{self, Need, Profile, cargo, run_visibly},
    conformance::programs,
    dashboard, failpoints,
    kubernetes_release::GENERATOR,
};

/// The package of the program that clusters run, and those of [`CLUSTER_TESTS`].
const OF_CLUSTERS: [&str; 3] = ["xebec-cli", "xebec-chaos-internal", "xebec-chaos-disk"];
/// The package in whose folder the schema generator lies.
const API: &str = "xebec-api-internal";
const STORE: &str = "xebec-store-internal";
/// The lanes of `.config/nextest.toml` for tests that start clusters.
const CLUSTER_LANES: usize = 2;

#[derive(Args)]
pub struct Flags {
    /// Only the tests that need neither root nor containers
    #[arg(long)]
    quick: bool,
    /// Only the tests that the changes since this commit or branch can affect, committed or not
    #[arg(long, value_name = "BASE", num_args = 0..=1, default_missing_value = "main")]
    changed: Option<String>,
}

/// The packages to test; `None` is all.
struct Selection(Option<BTreeSet<String>>);

impl Selection {
    fn has(&self, package: &str) -> bool {
        self.0.as_ref().is_none_or(|packages| packages.contains(package))
    }

    fn arguments(&self) -> Vec<String> {
        match &self.0 {
            Some(packages) => packages.iter().map(|package| format!("--package={package}")).collect(),
            None => vec!["--workspace".to_owned()],
        }
    }
}

/// A run of tests, without backtraces for returned errors: they would push the message out of sight.
fn tests() -> Result<Command> {
    let mut command = nextest::command()?;
    command.env("RUST_LIB_BACKTRACE", "0").env(skip::LOG_VARIABLE, skip_log());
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

    let mut command = tests()?;
    command.args(["--profile=newest-etcd", "--package", STORE, "--test=integration", "--"]);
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
pub fn run(flags: &Flags) -> Result<()> {
    let log = skip_log();
    fs::create_dir_all(build::target_dir())?;
    fs::write(&log, "").with_context(|| format!("failed to write {}", log.display()))?;

    let result = run_all(flags);
    let skipped = fs::read_to_string(&log).with_context(|| format!("failed to read {}", log.display()))?;
    // A run that has stopped early has left out more than it lists.
    if result.is_ok() || !skipped.is_empty() {
        println!("{}", skip_summary(&skipped));
    }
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

fn run_all(flags: &Flags) -> Result<()> {
    let mut selection = Selection(flags.changed.as_deref().map(changed::packages).transpose()?);
    if let Some(packages) = &selection.0 {
        if packages.is_empty() {
            println!("the changes affect no test");
            return Ok(());
        }
        eprintln!("the changes affect {}", Vec::from_iter(packages.clone()).join(", "));
    }

    let has_clusters = !flags.quick && OF_CLUSTERS.iter().any(|package| selection.has(package));
    if has_clusters && let Some(packages) = &mut selection.0 {
        packages.extend(OF_CLUSTERS.map(str::to_owned));
    }
    ensure!(
        flags.quick || preflight::is_root(),
        "tests with containers need root; `cargo xtask test --quick` runs the others"
    );
    if flags.quick {
        list_as_skipped("the tests with containers, clusters and a browser", &Error::msg("--quick"))?;
    }
    build::install_missing(if flags.quick { Need::Build } else { Need::Cluster })?;
    build::install_optional(&PROGRAMS);

    let started = Instant::now();
    let announce =
        |step: u32, title: &str| eprintln!("[{step}/3] {title} ({} min so far)", started.elapsed().as_secs() / 60);

    announce(
        1,
        if has_clusters { "the crates' tests, beside clusters, chaos runs and a browser" } else { "the crates' tests" },
    );
    let mut command = tests()?;
    command.args(selection.arguments()).arg("--no-tests=pass");
    let mut skipped = if flags.quick { vec!["containerd::"] } else { Vec::new() };
    if has_clusters {
        skipped.extend(add_cluster_tests(&mut command)?);
    } else {
        command.arg("--tests");
    }
    run_visibly(command.arg("--").args(skipped.iter().flat_map(|prefix| ["--skip", prefix])))?;

    announce(2, "the examples in docs, and the schema generator");
    run_visibly(cargo(&["test", "--doc", "--quiet"])?.args(selection.arguments()))?;
    if selection.has("xtask") || selection.has(API) {
        test_release_review()?;
    }

    if selection.has(STORE) {
        announce(3, "the store beside etcd's newest release");
        compare_with_newest_etcd()?;
    }
    Ok(())
}

/// `cargo xtask dashboard`.
pub fn dashboard() -> Result<()> {
    build::install_missing(Need::Cluster)?;
    kubectl::check()?;
    dashboard::prepare_browser_tests().context("the browser tests cannot run")?;

    let mut command = tests()?;
    command.args(["--workspace", "--no-capture", "--test=clusters", "dashboard::"]);
    run_visibly(with_binaries(&mut command)?)
}

/// The test programs that make hosts and mounts on this machine. Cargo leaves them out unless they are named.
pub const CLUSTER_TESTS: [&str; 2] = ["--test=clusters", "--test=mounted"];

/// Returns the prefixes of the tests that this machine cannot run.
fn add_cluster_tests(command: &mut Command) -> Result<Vec<&'static str>> {
    let threads = thread::available_parallelism().map_or(1, usize::from) + CLUSTER_LANES;
    // Beside `--tests`, Cargo ignores the programs that are named.
    with_binaries(command)?.args(["--lib", "--bins", "--test=*"]).arg(format!("--test-threads={threads}"));

    build::install_optional(&[("kubectl", "kubernetes-client")]);
    if !can_run("the tests of the reference cluster and the dashboard", kubectl::check())? {
        return Ok(vec!["reference_cluster::", "dashboard::"]);
    }
    let has_browser = can_run("the dashboard's browser tests", dashboard::prepare_browser_tests())?;
    Ok(if has_browser { Vec::new() } else { vec!["dashboard::"] })
}

/// Builds the programs that clusters run.
fn with_binaries(command: &mut Command) -> Result<&mut Command> {
    preflight::check_kernel()?;
    Ok(command.env("XEBEC_BINARY", build::xebec(Profile::Dev)?).env("XEBEC_MUTABLE", failpoints::mutable()?))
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
