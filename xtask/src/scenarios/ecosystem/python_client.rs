//! The tests that the package of the Python client has for a cluster: those of its dynamic client.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::{build, conformance::programs, scenarios::workstation::Workstation};

const PACKAGE: &str = "kubernetes==37.0.3";
const TESTS: &str = "kubernetes/dynamic/test_client.py kubernetes/dynamic/test_discovery.py";
/// These fail with any server: three need CRDs in `v1beta1`, which 1.22 has removed, and one compares two objects by identity.
const SELECTION: &str = "not custom_resources and not cache_decoder";
/// The tests get their connection from a module that the package leaves out.
const CONNECTION: &str = "from kubernetes import client, config

def get_e2e_configuration():
    config.load_kube_config()
    return client.Configuration.get_default_copy()
";

pub fn run(workstation: &Workstation) -> Result<()> {
    build::install_optional(&[("pip3", "python3-pip")]);
    let mut pip = Command::new("python3");
    pip.args([
        "-m",
        "pip",
        "install",
        "--quiet",
        "--no-compile",
        "--root-user-action=ignore",
        PACKAGE,
        "pytest",
        "--target",
    ]);
    programs::succeed(pip.arg(workstation.dir.join("python")))?;

    workstation.script("mkdir python/kubernetes/e2e_test")?;
    workstation.write("python/kubernetes/e2e_test/base.py", CONNECTION)?;

    // Its cache of discovery is a temporary file.
    let output =
        workstation.script(&format!("cd python; TMPDIR=$PWD python3 -m pytest -q -k '{SELECTION}' {TESTS}"))?;
    let summary = output.lines().last().unwrap_or_default();
    ensure!(summary.contains("passed") && !summary.contains("skipped"), "tests were skipped: {output}");
    workstation.report(&format!("{PACKAGE}: {summary}"));
    Ok(())
}
