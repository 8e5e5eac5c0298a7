//! `xebec config`.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::{Args, Subcommand};
use serde_json::Value;
use xebec_installer_core::{
    encryption::{KeyLoss, readable_prefixes},
    settings::Settings,
    shared_config::differences,
};

use super::{
    CheckArgs, Location,
    config_apply::{self, RolloutFlags},
    config_rollback::Rollback,
    config_show, install,
    output::{OutputFlags, one_line},
    pod_network,
};
use crate::{
    files,
    machine::{
        Installation, Machine, SETTINGS_FILE,
        config::Config,
        config_check, encryption,
        keys::Keys,
        kubernetes_version,
        named_files::NamedFiles,
        needed_keys, program,
        records::SETTINGS_KEY,
        shared_config::{self, Revisions},
        store_client::StoreClient,
        trial,
    },
    provision::is_installed,
    wait::within,
};

const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Addresses for documentation (RFC 5737, RFC 3849).
const TRIAL_ADDRESSES: (Ipv4Addr, Ipv6Addr) =
    (Ipv4Addr::new(192, 0, 2, 1), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));

/// Flags of `xebec config`.
#[derive(Args)]
pub struct ConfigFlags {
    #[command(flatten)]
    location: Location,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Check that the services would start with config.yaml, and that it agrees with the cluster
    Check,
    /// On a master: show the cluster's configuration without its secrets, its revisions, and its manifests
    Show {
        /// An earlier revision to show [default: the current one]
        revision: Option<u64>,
        #[command(flatten)]
        output: OutputFlags,
    },
    /// On a master: show how its files differ from the cluster's configuration
    Diff(OutputFlags),
    /// On a master: try its files here, make them the cluster's configuration, and restart the other masters into it
    Apply(RolloutFlags),
    /// On a master: apply an earlier revision of the cluster's configuration
    Rollback(Rollback),
    /// On a master: show or change how pods reach the pods of other nodes
    PodNetwork {
        /// The new mode [default: print the current one]
        #[arg(value_enum)]
        mode: Option<pod_network::Mode>,
    },
    /// Record the ranges and the domain in config.yaml as the cluster's. Existing pods and Services keep their addresses
    Adopt {
        /// Confirm that a range or the domain changes
        #[arg(long)]
        force: bool,
    },
}

pub(super) async fn run(flags: ConfigFlags, check_args: CheckArgs) -> Result<()> {
    let dir = &flags.location.config_dir;
    match flags.action {
        Action::Check => outln!("{}", check(dir, check_args).await.map_err(|error| anyhow!(one_line(&error)))?),
        Action::Show { revision, output } => config_show::show(&Machine::load_master(dir)?, revision, output).await?,
        Action::Diff(output) => config_show::diff(&Machine::load_master(dir)?, output).await?,
        Action::Apply(flags) => config_apply::apply(&Machine::load_master(dir)?, flags, check_args).await?,
        Action::Rollback(flags) => flags.run(&Machine::load_master(dir)?, check_args).await?,
        Action::PodNetwork { mode } => pod_network::run(&Machine::load_master(dir)?, mode).await?,
        Action::Adopt { force } => adopt(&Machine::load(dir)?, force).await?,
    }
    Ok(())
}

/// Returns what was found to hold.
pub(super) async fn check(dir: &Path, check_args: CheckArgs) -> Result<&'static str> {
    if !is_installed(dir) {
        return check_before_installation(dir, check_args).await;
    }

    let machine = config_check::check_files(dir, check_args)?;
    if machine.installation.master.is_none() {
        return Ok("config.yaml is valid, and agrees with the cluster that this node joined");
    }

    // Without flags of the operator's, the components have nothing to reject.
    if machine.config.args.of_master().next().is_some() {
        program::run(program::xebec(&["run", "master-check", "--config-dir"]).arg(dir)).await?;
    }
    let has_store = check_secrets(&machine).await?;
    let keys = Keys::load(&machine)?;
    check_dropped_keys(&machine, &keys, &encryption::effective_config(&machine, &keys.shared.keyring)?).await?;
    if !has_store {
        return Ok("config.yaml is valid; the store does not respond, so the keys of its Secrets were not checked");
    }

    let Ok(revisions) = Revisions::read(&machine, &keys).await else {
        return Ok("config.yaml is valid; the cluster's configuration could not be read for a comparison");
    };
    match revisions.current {
        None => check_shared(&machine).await?,
        Some(current) if current != shared_config::digest(&shared_config::read(&machine), &keys) => {
            return Ok("config.yaml is valid, and differs from the cluster's configuration; see `xebec config diff`");
        }
        Some(_) => {}
    }
    Ok("config.yaml is valid, and agrees with the cluster")
}

async fn check_before_installation(dir: &Path, check_args: CheckArgs) -> Result<&'static str> {
    let file = Config::load(dir)?.with_context(|| format!("{} has no config.yaml", dir.display()))?;
    check_args(&file)?;
    config_check::check_api_address(&file)?;

    // The machine has no address yet. The trial master listens on none, but needs one of the Services' family.
    let is_ipv6 = file.cluster.service_cidr.addr().is_ipv6();
    let address = if is_ipv6 { TRIAL_ADDRESSES.1.into() } else { TRIAL_ADDRESSES.0.into() };
    let machine = Machine::new(dir, file, Installation::new("trial".to_owned(), address)?);
    let named = NamedFiles::read(&machine);
    named.require_for_master(true)?;
    if named.names_generated_file {
        return Ok(
            "config.yaml is valid; it names files that the installation makes, so no file's content was checked",
        );
    }

    if machine.config.args.of_master().next().is_some() {
        let staging = files::Staging::temporary()?;
        let mut master = Machine { dir: staging.0.clone(), ..machine };
        master.installation.master = Some(install::first_member(&master)?);
        master.save_installation()?;
        Keys::load_or_create(&master)?.write_files(&master)?;
        trial::check(&master).await?;
    }
    Ok("config.yaml is valid; this machine is in no cluster")
}

/// Fails for a change that the other masters' files lack: without a revision in the store, nothing carries it to them.
async fn check_shared(machine: &Machine) -> Result<()> {
    let published = within(STORE_TIMEOUT, shared_config::published(machine)).await?;
    let Some(running) = &published.running else { return Ok(()) };

    let own = shared_config::digests(machine, &Keys::load(machine)?);
    match differences(&own, &published.others).iter().find(|difference| difference.is_new(&own, running)) {
        Some(difference) => bail!("{difference}"),
        None => Ok(()),
    }
}

/// Fails if the configuration lacks the key of a stored Secret. Returns whether the store could be read.
async fn check_secrets(machine: &Machine) -> Result<bool> {
    let readable = readable_prefixes(&encryption::effective_config(machine, &Keys::load(machine)?.shared.keyring)?);
    let scan = async {
        within(STORE_TIMEOUT, StoreClient::local(machine)?.get("/")).await?;
        encryption::stored_secrets(machine, |prefix| !readable.contains(prefix)).await
    };
    let Ok(unreadable) = scan.await else { return Ok(false) };

    let Some(first) = unreadable.first() else { return Ok(true) };
    let needed = if first.prefix.is_empty() { "identity" } else { &first.prefix };
    bail!(
        "the encryption-provider-config lacks `{needed}`, which Secret {} needs ({} unreadable in all)",
        first.name,
        unreadable.len()
    )
}

/// Fails if the EncryptionConfiguration `after` takes a key from the running one, unless the store shows that no object needs it.
pub(super) async fn check_dropped_keys(machine: &Machine, keys: &Keys, after: &Value) -> Result<()> {
    let before = encryption::with_keyring(encryption::own_config_in_use(machine)?, &keys.shared.keyring);

    for key in needed_keys::lost_by(machine, &before, after).await? {
        let is_repair = key.loss == KeyLoss::Replaced && key.is_unreadable(machine).await;
        ensure!(is_repair, "{key}");
    }
    Ok(())
}

async fn adopt(machine: &Machine, force: bool) -> Result<()> {
    ensure!(machine.installation.master.is_some(), "this machine is not a master; run the command on one");
    let store = StoreClient::local(machine)?;
    let own = machine.config.settings();

    let conflict = store.get_json::<Settings>(SETTINGS_KEY).await?.and_then(|cluster| own.conflict(&cluster));
    let conflict = conflict.context("the cluster has no other ranges or domain than config.yaml")?;
    ensure!(force, "refused: {conflict}. --force overrides this check");

    store.put(SETTINGS_KEY, serde_json::to_vec(&own)?).await?;
    let raised_version = kubernetes_version::raised_version(machine, &store).await?;
    files::write_json(
        &machine.dir.join(SETTINGS_FILE),
        &kubernetes_version::with_note(own, raised_version.as_deref()),
    )?;
    outln!("recorded; give every machine these settings, restart the masters, and run `xebec join` again on the nodes");
    Ok(())
}
