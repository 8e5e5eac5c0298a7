//! `xebec reset`: removes everything that `init`, `join` and the services made, but backups.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use xebec_machine::{cgroups, mounts};
use xebec_machine::{preflight::is_root, shell};
use xebec_proto::runtime::v1::{ListPodSandboxRequest, RemovePodSandboxRequest, StopPodSandboxRequest};

use super::{Location, member};
use crate::{
    Role,
    machine::{
        INSTALLATION_FILE, Machine, config, preflight,
        service::{Service, remove_file},
        store_client::StoreClient,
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
}

pub(super) async fn run(flags: Reset) -> Result<()> {
    let Some(machine) = Machine::find(&flags.location.config_dir)? else {
        println!("this machine is in no cluster");
        return Ok(());
    };
    let name = &machine.installation.name;
    ensure!(flags.yes, "this deletes the pods, data and keys of {name}; confirm with --yes");
    ensure!(is_root(), "this command needs root; run it with sudo");
    if machine.installation.master.is_some() {
        if let Err(error) = leave_store(&machine).await {
            eprintln!(
                "failed to leave the store ({error:#}); if it still lists {name}, run `xebec member remove {name}` on another master"
            );
        }
        Service::new(&machine, Role::Master).remove()?;
        remove_dir(&machine.master_dir())?;
    }
    if machine.installation.node.is_some() {
        Service::new(&machine, Role::Worker).remove()?;
        remove_pods(&machine)
            .await
            .context("failed to remove the pods; start the container runtime, and run `xebec reset` again")?;
        remove_node_files(&machine)?;
        remove_network()?;
        println!("to remove the Node from the cluster: kubectl delete node {name}");
    }
    remove_dir(&machine.cert_dir())?;
    // The installation last, so that an interrupted reset can be run again.
    for file in [machine.kubeconfig(), machine.dir.join(config::FILE_NAME), machine.dir.join(INSTALLATION_FILE)] {
        remove_file(&file)?;
    }
    for dir in [&machine.dir, &machine.config.data_dir] {
        if dir.exists() && fs::remove_dir(dir).is_err() {
            println!("kept {}, which holds other files", dir.display());
        }
    }
    if machine.config.backup.directory.exists() {
        println!("kept the backups in {}", machine.config.backup.directory.display());
    }
    println!("{name} reset");
    Ok(())
}

async fn leave_store(machine: &Machine) -> Result<()> {
    let store = StoreClient::local(machine)?;
    let states = store.member_states().await?;
    match states.iter().find(|state| state.member.name == machine.installation.name) {
        Some(own) if states.len() > 1 => member::remove(&store, &states, &own.member).await,
        _ => Ok(()),
    }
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
    let (config, name) = (&machine.config, &machine.installation.name);
    for dir in [machine.node_dir(), Path::new("/run/xebec").join(name)] {
        // Unmounted first: a subPath mount leads into a volume, whose data is not ours to delete.
        for mount in mounts::under(&dir)? {
            shell::run("umount", &["--lazy", &mount])?;
        }
        remove_dir(&dir)?;
    }
    // The runtime leaves the logs of the pods that it removed.
    for (flag, default) in [("pod-logs-dir", "/var/log/pods"), ("container-logs-dir", "/var/log/containers")] {
        let entries = fs::read_dir(config.node_arg(flag).unwrap_or(default)).into_iter().flatten().flatten();
        // Both are named from a pod's namespace and name, joined by underscores; other files are not ours.
        for entry in entries.filter(|entry| entry.file_name().to_string_lossy().matches('_').count() == 2) {
            if entry.file_type()?.is_dir() { remove_dir(&entry.path()) } else { remove_file(&entry.path()) }?;
        }
    }
    let cgroup_root = config.node_arg("cgroup-root").map_or_else(|| format!("/xebec/{name}"), str::to_owned);
    if cgroup_root != "/" {
        cgroups::find(&cgroup_root).iter().for_each(|cgroup| cgroups::remove(cgroup));
    }
    remove_file(&Path::new(config.node_arg("cni-conf-dir").unwrap_or("/etc/cni/net.d")).join("10-xebec.conflist"))
}

fn remove_network() -> Result<()> {
    for line in shell::run("nft", &["list", "tables"])?.lines().filter(|line| line.contains(" xebec-")) {
        shell::run("nft", &["delete", line])?;
    }
    // The protocol number of the node's routes to other nodes' pods.
    shell::run("ip", &["route", "flush", "proto", "88"])?;
    if Path::new("/proc/net/if_inet6").exists() {
        shell::run("ip", &["-6", "route", "flush", "proto", "88"])?;
    }
    for link in ["xebec-dns", "xebec-vxlan"].into_iter().filter(|link| shell::succeeds("ip", &["link", "show", link])) {
        shell::run("ip", &["link", "delete", link])?;
    }
    Ok(())
}

fn remove_dir(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir).with_context(|| format!("failed to remove {}", dir.display()))?;
    }
    Ok(())
}
