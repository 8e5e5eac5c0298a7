//! Configures a containerd that has [its distribution's defaults](xebec_installer_core::containerd), on a machine that is
//! about to become a node.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result};
use xebec_installer_core::containerd::configuration;
use xebec_machine::{preflight::is_root, shell};
use xebec_proto::cri::{ListPodSandboxRequest, VersionRequest};

use super::{Machine, preflight, service::has_systemd};
use crate::{files, wait::retry};

const DIR: &str = "/etc/containerd";
const UNIT: &str = "containerd.service";
const START_MAX: Duration = Duration::from_secs(60);

/// It precedes the machine's checks, which need a runtime that serves CRI.
pub async fn configure(machine: &Machine, dry_run: bool) -> Result<()> {
    let has_own_runtime = ["container-runtime-endpoint", "cgroup-driver", "config"]
        .iter()
        .any(|flag| machine.config.node_arg(flag).is_some());
    if machine.installation.node.is_some() || has_own_runtime || !is_root() || !has_plain_unit() {
        return Ok(());
    }

    let path = Path::new(DIR).join("config.toml");
    let found = files::read_optional(&path)?.unwrap_or_default();
    let built_in = shell::run("containerd", &["config", "default"]).unwrap_or_default();
    let Some(wanted) = configuration(&found, &built_in) else { return Ok(()) };

    // Those are the operator's settings too, and so is a link to a file that another tool keeps.
    if path.is_symlink() || files::has_entries(&Path::new(DIR).join("conf.d")) {
        return Ok(());
    }
    if dry_run {
        outln!("0. write {}, and restart containerd, unless it has pods", path.display());
        return Ok(());
    }

    // Another cgroup driver would break the pods of an earlier kubelet.
    shell::run("systemctl", &["start", UNIT])?;
    let mut runtime = preflight::runtime(&machine.config);
    let has_pods = retry(START_MAX, async || match runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await {
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(false),
        listed => Ok(!listed?.get_ref().items.is_empty()),
    });
    if has_pods.await.context("failed to ask containerd for its pods; see `journalctl -u containerd`")? {
        return Ok(());
    }

    files::create_dir(Path::new(DIR), 0o755)?;
    let permissions = fs::metadata(&path).map_or_else(|_| Permissions::from_mode(0o644), |old| old.permissions());
    files::replace(&path, wanted)?;
    fs::set_permissions(&path, permissions).with_context(|| format!("failed to set the mode of {}", path.display()))?;
    shell::run("systemctl", &["enable", UNIT])?;
    shell::run("systemctl", &["restart", UNIT])?;
    errln!("wrote {}, and restarted containerd", path.display());

    let started = retry(START_MAX, async || Ok(runtime.version(VersionRequest::default()).await?)).await;
    started.context("containerd does not serve CRI; see `journalctl -u containerd`").map(drop)
}

/// Whether systemd runs containerd with the usual file.
fn has_plain_unit() -> bool {
    has_systemd()
        && shell::run("systemctl", &["cat", UNIT])
            .is_ok_and(|unit| !unit.contains("--config") && !unit.contains("containerd -c"))
}
