//! `cargo xtask conformance`: Kubernetes' conformance specs against the reference cluster. See `docs/testing/conformance.md`.

pub mod cluster;
pub mod csi_driver;
pub mod ginkgo;
pub mod images;
pub mod oci;
pub mod operator;
pub mod programs;
pub mod registry;
mod sets;
pub mod stock;
pub mod suite;
mod tally;

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use xebec_machine::preflight;

use crate::build::{self, Need, Profile};
use cluster::{IsolatedCluster, KUBECONFIG};
use csi_driver::Volumes;
use ginkgo::Ginkgo;
use sets::{Selection, Set};

/// Flags of `cargo xtask conformance`.
#[derive(Args)]
pub struct Flags {
    /// The specs to run
    #[arg(long, value_enum, default_value = "conformance")]
    set: Set,
    /// The release of the specs and of the cluster: 1.35 or 1.37
    #[arg(long, value_name = "VERSION", default_value = "1.37", value_parser = parse_minor)]
    kubernetes_version: u32,
    /// The xebec binary to test [default: a release build]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Run only the specs whose name matches this regular expression; repeatable [default: the set's]
    #[arg(long, value_name = "REGEX")]
    focus: Vec<String>,
    /// Leave out the specs whose name matches this regular expression; repeatable
    #[arg(long, value_name = "REGEX")]
    skip: Vec<String>,
    /// Ginkgo label filter that selects the specs [default: the set's]
    #[arg(long)]
    labels: Option<String>,
    /// Number of specs that run in parallel [default: 8, or 4 for autoscaling]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    procs: Option<u16>,
    /// Time limit of the whole run, such as 30m
    #[arg(long, default_value = "3h")]
    timeout: String,
    /// Directory for the log and the report [default: $XEBEC_CACHE/conformance/vVERSION/out]
    #[arg(long)]
    out: Option<PathBuf>,
    /// kubectl for the specs that run it [default: one that fits the release]
    #[arg(long, value_name = "PATH")]
    kubectl: Option<PathBuf>,
    /// Leave the cluster running; the next run uses it
    #[arg(long)]
    keep: bool,
    /// Remove the cluster that --keep or an interrupted run left, and run nothing
    #[arg(long, conflicts_with_all = ["focus", "skip", "keep"])]
    down: bool,
    /// Further flags for Ginkgo
    #[arg(last = true)]
    ginkgo: Vec<String>,
}

impl Flags {
    fn check(&self) -> Result<()> {
        let is_newest = self.kubernetes_version == suite::NEWEST;
        ensure!(is_newest || self.set == Set::Conformance, "this set needs Kubernetes 1.{}", suite::NEWEST);

        let has_lists = [&self.focus, &self.skip, &self.ginkgo].iter().any(|list| !list.is_empty());
        let is_for_ginkgo = has_lists || self.labels.is_some() || self.procs.is_some();
        ensure!(
            self.set.selection().is_some() || !is_for_ginkgo,
            "this set has no specs, so it takes no --focus, --skip, --labels, --procs or flags for Ginkgo"
        );
        Ok(())
    }
}

/// Installs what is missing, starts a cluster, runs the specs and prints the result.
pub fn run(flags: &Flags) -> Result<()> {
    ensure!(preflight::is_root(), "the conformance specs run real containers, which needs root");
    flags.check()?;
    build::install_missing(Need::Cluster)?;
    let xebec = match &flags.binary {
        Some(path) => std::path::absolute(path)?,
        None => build::xebec(Profile::Release)?,
    };
    let cluster = IsolatedCluster::new(xebec);
    let volumes = Volumes::below(&std::path::absolute(build::cache_dir().join("conformance"))?);
    let down = || cluster.down().and_then(|()| volumes.remove());
    if flags.down {
        return down();
    }
    IsolatedCluster::check_no_other()?;

    let minor = flags.kubernetes_version;
    let dir = suite::ensure(minor)?;
    let containerd = suite::containerd()?;
    // kubectl may differ from its server by one minor version.
    let kubectl = match &flags.kubectl {
        Some(path) => std::path::absolute(path)?,
        None if minor == suite::NEWEST => stock::programs()?.join("kubectl"),
        None => programs::kubectl()?,
    };
    let images = images::ensure(&dir, minor)?;
    let out = std::path::absolute(flags.out.clone().unwrap_or_else(|| dir.join("out")))?;
    fs::create_dir_all(&out).with_context(|| format!("failed to create {}", out.display()))?;

    let result = cluster.up_for(flags.set, minor, &containerd).and_then(|()| {
        let Some(selection) = flags.set.selection() else { return run_pod_security(flags, &dir, &out) };
        let _registries = cluster.start_registries(&images, &out)?;
        if flags.set != Set::Csi {
            return run_specs(flags, &selection, &dir, &kubectl, &out);
        }

        IsolatedCluster::kubectl(&kubectl, &["apply", "--filename=-"], &volumes.prepare()?)?;
        IsolatedCluster::kubectl(&kubectl, &["-n", "csi", "rollout", "status", "sts,ds", "--timeout=5m"], "")?;
        let result = run_specs(flags, &selection, &dir, &kubectl, &out);
        volumes.require_no_violation().and(result)
    });

    if flags.keep {
        eprintln!("the cluster is still running; `cargo xtask conformance --down` removes it");
        return result;
    }
    let removed = down();
    result.and(removed)
}

fn parse_minor(version: &str) -> Result<u32> {
    version.strip_prefix("1.").and_then(|minor| minor.parse().ok()).context("expected a version such as 1.37")
}

fn run_pod_security(flags: &Flags, dir: &Path, out: &Path) -> Result<()> {
    let log_path = out.join("suite.log");
    let log = File::create(&log_path).with_context(|| format!("failed to write {}", log_path.display()))?;

    let mut test = IsolatedCluster::command(&dir.join("suite.test"));
    test.args(["--test.run=TestPodSecurity", "--test.v", "--test.timeout", &flags.timeout, "--kubeconfig", KUBECONFIG]);
    let status = test.stdout(log.try_clone()?).stderr(log).status().context("failed to run the test")?;

    let log = fs::read_to_string(&log_path)?;
    let ran = log.matches("=== RUN   TestPodSecurity/").count();
    let passed = log.matches("--- PASS: TestPodSecurity/").count();
    println!("{passed} of {ran} passed");
    ensure!(ran > 0 && passed == ran && status.success(), "the run did not pass; see {}", log_path.display());
    Ok(())
}

fn run_specs(flags: &Flags, selection: &Selection, dir: &Path, kubectl: &Path, out: &Path) -> Result<()> {
    let ginkgo = Ginkgo {
        suite: dir,
        kubeconfig: Path::new(KUBECONFIG),
        kubectl,
        registry: &format!("localhost:{}", registry::PORT),
        nodes: flags.set.nodes(),
        procs: flags.procs.unwrap_or(flags.set.procs()),
        timeout: &flags.timeout,
        arguments: [filters(flags, selection), flags.ginkgo.clone()].concat(),
        driver: selection.driver.map(|driver| build::root().join(suite::MODULE).join(driver)),
        out,
    };

    let (tally, status) = ginkgo.run(selection.inapplicable)?;
    print!("{tally}");
    ensure!(tally.all_passed() && status.success(), "the run did not pass; see {}", ginkgo.log().display());
    Ok(())
}

fn filters(flags: &Flags, selection: &Selection) -> Vec<String> {
    let mut filters = vec![format!("--label-filter={}", flags.labels.as_deref().unwrap_or(selection.labels))];

    // Ginkgo runs what matches any focus, so the set's would defeat a narrower one.
    if flags.focus.is_empty() {
        filters.extend(selection.focus.iter().map(|regex| format!("--focus={regex}")));
    }
    filters.extend(flags.focus.iter().map(|regex| format!("--focus={regex}")));

    filters.extend(selection.skip.iter().map(|regex| format!("--skip={regex}")));
    filters.extend(flags.skip.iter().map(|regex| format!("--skip={regex}")));
    filters
}
