//! `xebec restore`: a new single-master cluster from a backup, or from the data of the last surviving master.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{ArgGroup, Args};
use jiff::Timestamp;
use tokio::process::Command;

use super::{
    CheckArgs,
    install::{self, MachineFlags},
};
use crate::{
    Role,
    machine::{
        Machine,
        config::{self, Config},
        keys::{KEYS_FILE, Keys},
        preflight, read_json,
        records::{MASTER_TOKENS_PREFIX, MasterToken, RESTART_LOCK_KEY},
        service::Service,
        store_client::StoreClient,
    },
    maintenance::{
        backup::{self, FORMAT, MANIFEST_FILE, Manifest, SNAPSHOT_FILE, Staging, THIS_PROGRAM},
        bucket::Bucket,
    },
};

/// More revisions than a store makes in a second. The revision is raised by the backup's age times this, so that neither the
/// lost cluster's revisions nor those of an earlier restore of the same archive are used again.
const REVISIONS_PER_SECOND_MAX: u64 = 1_000_000;
/// Covers a clock that is behind.
const REVISION_BUMP_MIN: u64 = 1_000_000_000;

/// Flags of `xebec restore`.
#[derive(Args)]
#[command(group(ArgGroup::new("source").required(true).args(["archive", "from_this_master"])))]
pub struct Restore {
    #[command(flatten)]
    machine: MachineFlags,
    /// A backup archive: a file, or s3://BUCKET/PREFIX/NAME. All old masters must be stopped for good
    archive: Option<PathBuf>,
    /// File with the age private key of an encrypted archive
    #[arg(long, value_name = "FILE", conflicts_with = "from_this_master")]
    identity: Option<PathBuf>,
    /// Keep this master's data and remove all other masters, which must be lost for good. Writes that never reached it are lost
    #[arg(long)]
    from_this_master: bool,
}

pub(super) async fn run(flags: Restore, check_args: CheckArgs) -> Result<()> {
    let mut machine = flags.machine.machine(None)?;
    match &flags.archive {
        Some(archive) => from_archive(&mut machine, archive, &flags, check_args).await?,
        None => force_new_cluster(&mut machine).await?,
    }
    install::start_master(&mut machine, flags.machine.with_node).await?;
    // The restored state may not know that a token was used.
    let store = StoreClient::local(&machine)?;
    for id in store.list::<MasterToken>(MASTER_TOKENS_PREFIX).await?.keys() {
        store.delete(&format!("{MASTER_TOKENS_PREFIX}{id}")).await?;
    }
    store.delete(RESTART_LOCK_KEY).await?;
    println!("restored with one master; add the others with `xebec token create --role master`");
    Ok(())
}

async fn force_new_cluster(machine: &mut Machine) -> Result<()> {
    ensure!(
        machine.installation.master.as_ref().is_some_and(|master| master.has_data),
        "this machine has no master's data"
    );
    let states = StoreClient::local(machine)?.member_states().await.unwrap_or_default();
    let has_quorum = states.len() > 1 && states.iter().any(|state| state.is_leader());
    ensure!(!has_quorum, "the store has a quorum; remove lost masters with `xebec member remove`");
    Service::new(machine, Role::Master).stop()?;
    machine.installation.master.iter_mut().for_each(|master| master.force_new_cluster = true);
    machine.save()
}

async fn from_archive(machine: &mut Machine, archive: &Path, flags: &Restore, check_args: CheckArgs) -> Result<()> {
    ensure!(
        machine.installation.master.is_none() && machine.installation.node.is_none(),
        "this machine is in a cluster; run `xebec reset` first"
    );
    install::check_no_data(machine)?;
    preflight::check(machine, true, flags.machine.with_node).await?;
    let staging = Staging::create(machine.config.data_dir.join("restore"))?;
    let read = async {
        unpack(&fetch(archive, &machine.config, &staging.0).await?, flags.identity.as_deref(), &staging.0).await
    };
    read.await.with_context(|| format!("failed to read {}", archive.display()))?;
    let manifest: Manifest = read_json(&staging.0.join(MANIFEST_FILE))?.context("the archive has no manifest")?;
    ensure!(
        manifest.format == FORMAT,
        "the archive has format {}; restore it with Xebec {}",
        manifest.format,
        manifest.version
    );
    let keys: Keys = read_json(&staging.0.join(KEYS_FILE))?.context("the archive has no keys")?;
    if Config::load(&machine.dir)?.is_none() {
        let data_dir = machine.config.data_dir.clone();
        machine.config = Config { data_dir, ..Config::load(&staging.0)?.context("the archive has no configuration")? };
    }
    check_args(&machine.config)?;
    preflight::check(machine, true, flags.machine.with_node).await?;

    let member = install::first_member(machine);
    let mut restore = Command::new(THIS_PROGRAM);
    restore.args([
        "store",
        "snapshot",
        "restore",
        "--name",
        &machine.installation.name,
        "--initial-cluster",
        &member.initial_cluster,
    ]);
    restore.args([
        "--initial-advertise-peer-urls",
        &machine.peer_url(),
        "--initial-cluster-token",
        &member.cluster_token,
    ]);
    restore.args(["--bump-revision", &revision_bump(manifest.taken, Timestamp::now()).to_string()]);
    backup::run(restore.arg("--data-dir").arg(staging.0.join("store")).arg(staging.0.join(SNAPSHOT_FILE))).await?;
    keys.save(machine)?;
    std::fs::create_dir_all(machine.master_dir())?;
    std::fs::rename(staging.0.join("store"), machine.store_dir())?;
    machine.installation.master = Some(member);
    eprintln!("restored the backup that {} took at {:.0}", manifest.master, manifest.taken);
    machine.save()
}

/// The archive as a file: one in a bucket is downloaded into `dir`, with the endpoint and credentials of `backup.s3`.
async fn fetch(archive: &Path, config: &Config, dir: &Path) -> Result<PathBuf> {
    let Some((url, name)) =
        archive.to_str().filter(|url| url.starts_with("s3://")).and_then(|url| url.rsplit_once('/'))
    else {
        return Ok(archive.to_owned());
    };
    let settings = config::S3 { url: url.to_owned(), ..config.backup.s3.clone().unwrap_or_default() };
    Bucket::open(&settings)?.download(&dir.join(name)).await?;
    Ok(dir.join(name))
}

async fn unpack(archive: &Path, identity: Option<&Path>, dir: &Path) -> Result<()> {
    let mut packed = std::path::absolute(archive)?;
    if archive.extension().is_some_and(|extension| extension == "age") || identity.is_some() {
        let identity = identity.context("it is encrypted; pass its age private key with --identity")?;
        let plain = dir.join("archive.tar.gz");
        backup::run(
            Command::new("age").arg("--decrypt").arg("--identity").arg(identity).arg("-o").arg(&plain).arg(&packed),
        )
        .await?;
        packed = plain;
    }
    // Only these names, so that an archive cannot write anywhere else.
    let files = [MANIFEST_FILE, config::FILE_NAME, KEYS_FILE, SNAPSHOT_FILE];
    backup::run(Command::new("tar").current_dir(dir).args(["--no-same-owner", "-xzf"]).arg(packed).args(files)).await
}

fn revision_bump(taken: Timestamp, now: Timestamp) -> u64 {
    REVISION_BUMP_MIN + u64::try_from(now.duration_since(taken).as_secs()).unwrap_or(0) * REVISIONS_PER_SECOND_MAX
}
