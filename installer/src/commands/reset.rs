//! `xebec reset`: removes everything that `init`, `join` and the services made, but backups and data of which it has the last copy.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use xebec_installer_core::{
    plans::reset::{self, Options, Step},
    survey::Response,
};
use xebec_machine::{cgroups, mounts, preflight::is_root, shell};
use xebec_proto::cri::{ListPodSandboxRequest, RemovePodSandboxRequest, StopPodSandboxRequest};

use super::{
    Location, member,
    output::{PlanFlags, carry_out},
    restore,
};
use crate::{
    Role,
    backup::Kind,
    failpoints,
    files::{self, remove_dir, remove_file},
    machine::{
        ALLOW_UPGRADES_FILE, INSTALLATION_FILE, Installation, Machine, config, preflight, service::Service, store_dir,
        survey,
    },
};

/// Flags of `xebec reset`.
#[derive(Args)]
pub struct Reset {
    #[command(flatten)]
    location: Location,
    /// Confirm that this machine's pods, data and keys are to be deleted
    #[arg(long)]
    yes: bool,
    /// Also delete what is otherwise moved aside: local volumes, and a store that no other master has
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    plan: PlanFlags,
}

pub(super) async fn run(flags: Reset) -> Result<()> {
    let _lock = files::lock(&flags.location.config_dir)?;
    let Some(machine) = Machine::find(&flags.location.config_dir)? else {
        outln!("this machine is in no cluster");
        return Ok(());
    };
    let installation = &machine.installation;
    ensure!(
        flags.yes || flags.plan.dry_run,
        "this deletes the pods, data and keys of {}; confirm with --yes, or see the plan with --dry-run",
        installation.name
    );
    ensure!(is_root(), "this command needs root; run it with sudo");

    let mut options = Options { force: flags.plan.force, purge: flags.purge };
    if failpoints::is_enabled(failpoints::RESET_WITHOUT_LEAVING) {
        options = Options { force: true, purge: true };
    }
    let survey = if installation.master.is_some() { Some(survey::thorough(&machine).await) } else { None };
    let mut plan = reset::plan(survey.as_ref(), installation.node.is_some(), options)?;
    if survey.is_some() && is_clone(&machine).await {
        plan.steps.retain(|step| !matches!(step, Step::LeaveStore(_)));
        plan.warnings.push(format!(
            "this machine is a copy of {}, which runs at {} and stays a member",
            installation.name, installation.address
        ));
    }
    carry_out(plan, flags.plan.dry_run, async |step| perform(&machine, step, options).await).await
}

/// A copy of a master's disk has that master's member ID, and would remove the original from the store.
async fn is_clone(machine: &Machine) -> bool {
    let address = machine.installation.address;
    !preflight::has_address(address) && !matches!(survey::ask(machine, address).await, Response::Unreachable(_))
}

async fn perform(machine: &Machine, step: Step, options: Options) -> Result<()> {
    let name = &machine.installation.name;
    match step {
        Step::LeaveStore(removal) => match member::remove(machine, &removal).await {
            Err(error) if options.force => {
                errln!("warning: {error:#}; run `xebec member remove {name}` on another master");
                Ok(())
            }
            left => left.context("refused: failed to leave the store, so nothing was deleted (--force overrides this)"),
        },
        Step::RemoveMasterService => Service::new(machine, Role::Master).remove(),
        Step::MoveStoreAside => store_dir::move_aside(machine),
        Step::DeleteMasterData => {
            remove_manifests(machine, options)?;
            remove_master_files(machine)
        }
        Step::RemovePods => {
            Service::new(machine, Role::Worker).remove()?;
            remove_pods(machine)
                .await
                .context("failed to remove the pods; start the container runtime, and run `xebec reset` again")
        }
        Step::MoveVolumesAside => move_volumes_aside(machine),
        Step::DeleteNodeData => {
            remove_node_files(machine)?;
            remove_network()?;
            outln!("to remove the Node from the cluster: kubectl delete node {name}");
            Ok(())
        }
        Step::DeleteConfiguration => remove_configuration(machine),
    }
}

/// They must not be applied to this machine's next cluster, and this may be their only copy.
fn remove_manifests(machine: &Machine, options: Options) -> Result<()> {
    let dir = machine.manifests_dir();
    remove_file(&dir.join(crate::manifests::sync::MARKER_FILE))?;
    if options.purge || !files::has_entries(&dir) {
        return remove_dir(&dir);
    }

    crate::manifests::directory::move_aside(machine)
}

fn remove_master_files(machine: &Machine) -> Result<()> {
    store_dir::delete(machine)?;
    for dir in [
        machine.master_dir(),
        machine.staged_restore_dir(),
        restore::staging_dir(machine),
        Kind::Scheduled.staging_dir(machine),
        Kind::Manual.staging_dir(machine),
    ] {
        remove_dir(&dir)?;
    }
    // Or a power loss would bring them back, on a machine that no longer knows them.
    files::sync_parent(&machine.master_dir())
}

fn move_volumes_aside(machine: &Machine) -> Result<()> {
    // A disk of its own is only unmounted, and keeps its data.
    unmount_below(&machine.node_dir())?;

    let volumes = machine.node_dir().join("volumes");
    if files::has_entries(&volumes) {
        let kept = store_dir::create_aside(machine)?.join("volumes");
        files::move_dir(&volumes, &kept)?;
        errln!("moved the local volumes to {}", kept.display());
    }
    Ok(())
}

/// Returns the directory's real path, with nothing mounted below it; `None` if it does not exist.
fn unmount_below(dir: &Path) -> Result<Option<PathBuf>> {
    // The kernel lists mounts by their real paths.
    let resolved = files::unless_missing(dir.canonicalize());
    let Some(dir) = resolved.with_context(|| format!("failed to resolve {}", dir.display()))? else { return Ok(None) };

    // One unmount can take others with it, so the list decides, not the exit status.
    for mount in mounts::under(&dir)? {
        if let Err(error) = shell::run("umount", &["--lazy", &mount]) {
            errln!("warning: {error:#}");
        }
    }
    let left = mounts::under(&dir)?;
    ensure!(left.is_empty(), "refused: unmount {}, and run `xebec reset` again", left.join(", "));
    Ok(Some(dir))
}

/// A mount leads into a volume, whose data is not ours to delete.
fn unmount_and_remove(dir: &Path) -> Result<()> {
    match unmount_below(dir)? {
        Some(real) => remove_dir(&real),
        None => Ok(()),
    }
}

fn remove_configuration(machine: &Machine) -> Result<()> {
    remove_dir(&machine.cert_dir())?;
    remove_dir(&machine.kubeadm_dir())?;
    // Without config.yaml, a repeated reset would look for the roles' data in the default directory.
    files::write_json(
        &machine.dir.join(INSTALLATION_FILE),
        &Installation { master: None, node: None, ..machine.installation.clone() },
    )?;

    machine.forget_cluster()?;
    machine.set_test_copy(false)?;
    remove_file(&machine.dir.join(ALLOW_UPGRADES_FILE))?;
    for file in [machine.kubeconfig(), machine.dir.join(config::FILE_NAME), machine.dir.join(INSTALLATION_FILE)] {
        remove_file(&file)?;
    }
    files::sync_parent(&machine.kubeconfig())?;

    for dir in [&machine.dir, &machine.config.data_dir] {
        if dir.exists() && fs::remove_dir(dir).is_err() {
            outln!("kept {}, which holds other files", dir.display());
        }
    }
    // Not looked at, since it may be a mount that hangs.
    if machine.installation.master.is_some() {
        outln!("kept the backups in {}", machine.config.backup.directory.display());
    }
    outln!("{} reset", machine.installation.name);
    Ok(())
}

async fn remove_pods(machine: &Machine) -> Result<()> {
    let mut runtime = preflight::runtime(&machine.config);
    let sandboxes = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await?.into_inner().items;
    for sandbox in sandboxes.into_iter().filter(|sandbox| sandbox.labels.contains_key("io.kubernetes.pod.uid")) {
        runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: sandbox.id.clone() }).await?;
        runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox.id }).await?;
    }
    Ok(())
}

fn remove_node_files(machine: &Machine) -> Result<()> {
    let config = &machine.config;
    let name = &machine.installation.name;
    let kubelet_dir = Path::new(config.node_arg("kubelet-dir").unwrap_or("/var/lib/kubelet"));
    for dir in [kubelet_dir.join("pods"), machine.node_dir(), Path::new("/run/xebec").join(name)] {
        unmount_and_remove(&dir)?;
    }
    // CSI's staging mounts. The drivers' own files stay.
    unmount_below(&kubelet_dir.join("plugins"))?;
    // The node's directory may have been a symbolic link, which is still there.
    remove_dir(&machine.node_dir())?;

    // The runtime leaves the logs of the pods that it removed.
    for (flag, default) in [("pod-logs-dir", "/var/log/pods"), ("container-logs-dir", "/var/log/containers")] {
        let entries = fs::read_dir(config.node_arg(flag).unwrap_or(default)).into_iter().flatten().flatten();
        // Both are named from a pod's namespace and name, joined by underscores; other files are not ours.
        for entry in entries.filter(|entry| entry.file_name().to_string_lossy().matches('_').count() == 2) {
            if entry.file_type()?.is_dir() {
                remove_dir(&entry.path())?;
            } else {
                remove_file(&entry.path())?;
            }
        }
    }

    let cgroup_root = config.node_arg("cgroup-root").map_or_else(|| format!("/xebec/{name}"), str::to_owned);
    for cgroup in cgroups::find(&cgroup_root) {
        cgroups::remove(&cgroup);
    }

    remove_file(&Path::new(config.node_arg("cni-conf-dir").unwrap_or("/etc/cni/net.d")).join("10-xebec.conflist"))
}

fn remove_network() -> Result<()> {
    crate::machine::pod_network::firewall::remove_agent_rules()?;
    for line in shell::run("nft", &["list", "tables"])?.lines().filter(|line| line.contains(" xebec-")) {
        shell::run("nft", &["delete", line])?;
    }

    for protocol in [xebec_node_core::pod_network::PROTOCOL, xebec_node_core::service_routes::PROTOCOL] {
        shell::run("ip", &["route", "flush", "proto", protocol])?;
        if Path::new("/proc/net/if_inet6").exists() {
            shell::run("ip", &["-6", "route", "flush", "proto", protocol])?;
        }
    }

    for link in ["dummy-xebec", "xebec-dns", "xebec-vxlan"] {
        if shell::succeeds("ip", &["link", "show", link]) {
            shell::run("ip", &["link", "delete", link])?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_volume_that_is_mounted_behind_a_link_keeps_its_data() {
        if !xebec_machine::skip::has_root("a bind mount") {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let script = "cd $0; mkdir -p volume/data real/node/pod; ln -s real link; mount --bind volume real/node/pod";
        shell::run("sh", &["-ec", script, &dir.path().to_string_lossy()]).unwrap();

        unmount_and_remove(&dir.path().join("link/node")).unwrap();
        assert_eq!(["volume/data", "real/node"].map(|name| dir.path().join(name).exists()), [true, false]);
    }

    #[test]
    fn only_a_missing_directory_counts_as_having_no_mounts() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(unmount_below(&dir.path().join("loop")).unwrap(), None);

        symlink("loop", dir.path().join("loop")).unwrap();
        unmount_below(&dir.path().join("loop")).unwrap_err();
    }
}
