//! One run of upstream's specs against a cluster.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::ExitStatus,
};

use anyhow::{Context as _, Result};

use super::{cluster::IsolatedCluster, registry, tally::Tally};

/// The registries that the specs know by name (`test/utils/image/manifest.go`); all are redirected to ours.
const REGISTRIES: [&str; 8] =
    ["promoterE2e", "buildImage", "gcEtcd", "gc", "sigStorage", "private", "dockerLibrary", "cloudProviderGcp"];
/// Ginkgo's machine-readable report, in the output directory.
const REPORT: &str = "report.json";

pub struct Ginkgo<'a> {
    /// The directory of `ginkgo` and `suite.test`.
    pub suite: &'a Path,
    pub kubeconfig: &'a Path,
    pub kubectl: &'a Path,
    /// `HOST:PORT` of the stand-in images, as the nodes reach it.
    pub registry: &'a str,
    pub nodes: usize,
    pub procs: u16,
    pub timeout: &'a str,
    /// Filters and further flags.
    pub arguments: Vec<String>,
    /// The definition of a storage driver.
    pub driver: Option<PathBuf>,
    /// For the log and the report.
    pub out: &'a Path,
}

impl Ginkgo<'_> {
    pub fn log(&self) -> PathBuf {
        self.out.join("suite.log")
    }

    /// A spec may skip itself for a reason that contains one of `inapplicable`.
    pub fn run(&self, inapplicable: &[&str]) -> Result<(Tally, ExitStatus)> {
        let Self { out, suite, .. } = self;
        fs::create_dir_all(out).with_context(|| format!("failed to create {}", out.display()))?;
        let registries = self.write_registries()?;

        // An earlier run's report must not pass for this one's.
        let report = out.join(REPORT);
        if report.exists() {
            fs::remove_file(&report)?;
        }
        let log_path = self.log();
        let log = File::create(&log_path).with_context(|| format!("failed to write {}", log_path.display()))?;

        let mut ginkgo = IsolatedCluster::command(&suite.join("ginkgo"));
        ginkgo.current_dir(out).env("KUBE_TEST_REPO_LIST", &registries).stdout(log.try_clone()?).stderr(log);
        ginkgo.args(["--no-color", "--procs", &self.procs.to_string(), "--timeout", self.timeout]);
        ginkgo.args(["--json-report", REPORT, "--output-dir"]).arg(out);
        ginkgo.args(&self.arguments).arg(suite.join("suite.test"));

        ginkgo.args(["--", "--test.run=TestSpecs", "--provider", "skeleton"]);
        ginkgo.arg("--kubeconfig").arg(self.kubeconfig).arg("--kubectl-path").arg(self.kubectl);
        // Otherwise only the first of the parallel processes counts them, and specs in the others skip themselves.
        ginkgo.arg(format!("--num-nodes={}", self.nodes));
        if let Some(driver) = &self.driver {
            ginkgo.arg("--storage.testdriver").arg(driver);
        }

        eprintln!("running the specs; their output goes to {}", log_path.display());
        let status = ginkgo.status().context("failed to run ginkgo")?;

        let text = fs::read(&report).with_context(|| format!("ginkgo wrote no report; see {}", log_path.display()))?;
        let report = serde_json::from_slice(&text).context("failed to parse ginkgo's report")?;
        Ok((Tally::of(&report, inapplicable), status))
    }

    fn write_registries(&self) -> Result<PathBuf> {
        let mut list: String = REGISTRIES.iter().map(|name| format!("{name}Registry: {}\n", self.registry)).collect();
        // A spec expects pulls from this one to fail; nothing listens on the port.
        list += &format!("invalidRegistry: localhost:{}/invalid\n", registry::PORT + 1);

        let path = self.out.join("registries.yaml");
        fs::write(&path, list)?;
        Ok(path)
    }
}
