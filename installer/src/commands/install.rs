//! What `init`, `join` and `restore` share: the machine's identity, and the start of its services.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use xebec_installer_core::args::Move;

use super::Location;
use crate::{
    Role, files,
    machine::{
        Installation, Machine, MasterInstallation,
        config::{Config, is_dns_name},
        keys::hash,
        preflight,
        records::KEYRING_KEY,
        service::Service,
        store_client::StoreClient,
    },
    wait::{retry, within},
};

/// Time for a service to become ready. A joining master first receives the whole store.
const READY_MAX: Duration = Duration::from_secs(600);
const VIRTUAL_IP_MAX: Duration = Duration::from_secs(8);

/// Flags that say what this machine is.
#[derive(Args)]
pub struct MachineFlags {
    #[command(flatten)]
    pub(super) location: Location,
    /// Name of this master or Node [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// IP address at which the other machines reach this one [default: from the routing table]
    #[arg(long)]
    address: Option<IpAddr>,
    /// On a master: also run a node, so that pods run here too
    #[arg(long)]
    pub(super) with_node: bool,
}

impl MachineFlags {
    /// The machine as it is installed, or a new one that is not saved yet.
    pub(super) fn machine(&self, peer: Option<IpAddr>) -> Result<Machine> {
        let dir = std::path::absolute(&self.location.config_dir)?;
        if let Some(machine) = Machine::find(&dir)? {
            let Installation { name, master, node, .. } = &machine.installation;
            if self.name.as_ref().is_none_or(|given| given == name) {
                return Ok(machine);
            }
            ensure!(
                master.is_none() && node.is_none(),
                "this machine is installed as {name}, and keeps that name; leave out --name"
            );
        }

        let name = match &self.name {
            Some(name) => name.clone(),
            None => nix::unistd::gethostname()?.to_string_lossy().to_ascii_lowercase(),
        };
        ensure!(is_dns_name(&name), "{name:?} is not a lowercase DNS name; pass another with --name");
        let address = self.address.map_or_else(|| preflight::source_address(peer), Ok)?;
        Ok(Machine::new(&dir, Config::load(&dir)?.unwrap_or_default(), Installation::new(name, address)?))
    }

    /// The machine at the address that `--address` gives it.
    pub(super) fn readdressed(&self, machine: &Machine) -> Machine {
        let from = machine.installation.address;
        let to = self.address.unwrap_or(from);

        let mut moved =
            machine.with_config(machine.config.clone().moved(Move { from: Some(from), to, is_same_name: true }));
        moved.installation.address = to;
        moved
    }
}

/// The only member of a new store.
pub(super) fn first_member(machine: &Machine) -> Result<MasterInstallation> {
    Ok(MasterInstallation {
        initial_cluster: format!("{}={}", machine.installation.name, machine.peer_url()),
        cluster_token: hash(&xebec_pki::random_key()?)[..16].to_owned(),
        joined: false,
        has_data: false,
        force_new_cluster: false,
    })
}

/// Fails if a machine that is no master has a master's data.
pub(super) fn check_no_data(machine: &Machine) -> Result<()> {
    let dir = machine.master_dir();
    ensure!(
        machine.installation.master.is_some() || !files::has_entries(&dir),
        "{} holds another master's data; move it away, or set dataDir in config.yaml",
        dir.display()
    );
    Ok(())
}

/// Starts the master, and returns when it votes and serves.
pub(super) async fn start_master(machine: &mut Machine) -> Result<()> {
    files::create_dir(&machine.master_dir(), 0o755)?;
    files::create_dir(&machine.manifests_dir(), 0o700)?;
    start(machine, Role::Master, async || {
        machine.check_ready().await?;
        let store = StoreClient::local(machine)?;
        let votes =
            store.members().await?.iter().any(|member| member.name == machine.installation.name && !member.is_learner);
        ensure!(votes, "the member is catching up");

        let has_served = Machine::load(&machine.dir)?.installation.master.is_some_and(|master| master.has_data);
        ensure!(has_served && store.get(KEYRING_KEY).await?.is_some(), "the master has not reported");
        Ok(())
    })
    .await?;
    *machine = Machine::load(&machine.dir)?;

    // The kubeconfig points to it.
    if let Some(address) = machine.virtual_ip() {
        let answered = within(VIRTUAL_IP_MAX, retry(VIRTUAL_IP_MAX, async || machine.get(address, "/livez").await));
        if answered.await.is_err() {
            errln!("warning: the virtual IP {address} does not answer; see `xebec status`");
        }
    }
    Ok(())
}

pub(super) async fn start(machine: &Machine, role: Role, check_ready: impl AsyncFn() -> Result<()>) -> Result<()> {
    let service = Service::new(machine, role);
    let what = format!("{} {}", role.component(), machine.installation.name);
    // A unit that is between two failed starts would count as exited.
    if !service.is_running() {
        service.stop()?;
    }
    service.start()?;
    errln!("{what} started; log: {}", service.log());

    // A service that has exited ends the wait at once.
    let waited = retry(READY_MAX, async || match service.check_running() {
        Ok(()) => check_ready().await.map(Ok),
        exited => Ok(exited),
    });
    waited.await.flatten().with_context(|| format!("{what} did not become ready"))?;

    errln!("{what} is ready");
    if !service.is_supervised() {
        errln!(
            "systemd is not running: have your supervisor run `xebec run {}` after a crash or reboot",
            role.component()
        );
    }
    Ok(())
}
