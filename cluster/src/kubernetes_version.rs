//! The Kubernetes version at which a new cluster starts.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use xebec_installer::Release;
use xebec_machine::{entrance, files::write_atomically};

use crate::{Cluster, ClusterSpec, admin::Admin};

/// Stands for the API server's `--initial-kubernetes-version`. Unlike the flag, it does not stop a binary of release 0.3.
pub const INITIAL_VERSION_VARIABLE: &str = "XEBEC_INITIAL_KUBERNETES_VERSION";
/// In the cluster's directory, so that an interrupted first start resumes with the same version.
const FILE: &str = "initial-kubernetes-version";

/// Makes a cluster start at `release` if it is new; call it before [`crate::up()`].
///
/// # Errors
/// The cluster's directory cannot be written.
pub fn set_initial_version(spec: &ClusterSpec, release: Release) -> Result<()> {
    let path = spec.dir.join(FILE);
    fs::create_dir_all(&spec.dir)
        .and_then(|()| write_atomically(&path, release.to_string(), 0o644))
        .with_context(|| format!("failed to write {}", path.display()))
}

/// For a master's environment, if a version was chosen.
pub(crate) fn variable(spec: &ClusterSpec) -> Option<(String, String)> {
    Some((INITIAL_VERSION_VARIABLE.to_owned(), fs::read_to_string(spec.dir.join(FILE)).ok()?))
}

/// Fails unless the running cluster is at `release`.
///
/// # Errors
/// It is at another one, or does not respond.
pub fn require_version(cluster: &Cluster, release: Release) -> Result<()> {
    let version = Admin::new(cluster, None).get("/version")?;
    let found = format!("1.{}", version["minor"].as_str().context("/version names no minor version")?);

    ensure!(
        found == release.to_string(),
        "the existing cluster is at Kubernetes {found}; run `xebec upgrade --kubernetes {release} --kubeconfig {}`, or `{} down` first",
        cluster.kubeconfig().display(),
        entrance()
    );
    Ok(())
}
