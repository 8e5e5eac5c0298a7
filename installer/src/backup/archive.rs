//! A backup archive: a tar file of a store snapshot, the cluster's keys, the configuration and the files that it names.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use xebec_installer_core::survey::Member;

use crate::{
    files::{self, read_json, write_json},
    machine::{
        Machine,
        config::{self, Config},
        keys::{KEYS_FILE, Keys},
        named_files::NamedFiles,
        program, survey,
    },
    manifests::directory::{Listing, Manifests},
};

/// The version of the layout. Additions that an earlier release can skip do not raise it.
const FORMAT: u32 = 1;
const MANIFEST_FILE: &str = "manifest.json";
const NAMED_FILES_FILE: &str = "files.json";
const MANIFESTS_DIR_FILE: &str = "manifests-dir.json";
/// Archives of release 0.2 do not have these.
const OPTIONAL: [&str; 2] = [NAMED_FILES_FILE, MANIFESTS_DIR_FILE];
pub const SNAPSHOT_FILE: &str = "snapshot.db";
/// In data that was moved aside: the store's data directory, in place of a snapshot.
pub const STORE_DIR: &str = "store";
const MEMBERS: [&str; 6] =
    [MANIFEST_FILE, config::FILE_NAME, KEYS_FILE, NAMED_FILES_FILE, MANIFESTS_DIR_FILE, SNAPSHOT_FILE];
const PACKED_FILE: &str = "archive.tar.gz";

/// What an archive says of itself. Release 0.2 wrote no address and no members.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub version: String,
    pub master: String,
    pub taken: Timestamp,
    pub address: Option<IpAddr>,
    #[serde(default)]
    pub members: Vec<Member>,
    /// Release 0.4 wrote none, and data that was moved aside has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<Origin>,
}

/// The store that a snapshot is of. Only that store's journal continues it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Origin {
    pub id: u64,
    /// The snapshot has no write that is later.
    pub saved: Timestamp,
}

/// Everything but the store's data.
pub struct Contents {
    pub manifest: Manifest,
    pub keys: Keys,
    pub config: Config,
    pub files: NamedFiles,
    /// The manifests directory.
    pub manifests: Manifests,
}

impl Contents {
    /// With the configuration that the master runs with: an edit that no start has met may not fit the data.
    pub fn of(machine: &Machine) -> Result<Self> {
        Self::with_files(machine, NamedFiles::default())
    }

    /// As [`Self::of`], with the files that the master has `started` with in place of those on its disk.
    pub fn with_files(machine: &Machine, started: NamedFiles) -> Result<Self> {
        let mut config = machine.running_config()?;
        config.backup = machine.config.backup.clone();

        let manifest = Manifest {
            format: FORMAT,
            version: xebec_machine::version::describe().to_owned(),
            master: machine.installation.name.clone(),
            taken: Timestamp::now(),
            address: Some(machine.installation.address),
            members: survey::last_known_members(machine),
            store: None,
        };
        let files = NamedFiles::in_use(&machine.with_config(config.clone()), started)?;
        Ok(Self { manifest, keys: Keys::load(machine)?, config, files, manifests: Listing::read(machine).manifests })
    }

    pub fn read(dir: &Path) -> Result<Self> {
        let manifest: Manifest = read_json(&dir.join(MANIFEST_FILE))?.context("it has no manifest")?;
        ensure!(
            manifest.format == FORMAT,
            "it has format {}; restore it with Xebec {}",
            manifest.format,
            manifest.version
        );

        Ok(Self {
            manifest,
            keys: read_json(&dir.join(KEYS_FILE))?.context("it has no keys")?,
            config: Config::load(dir)?.context("it has no configuration")?,
            files: read_json(&dir.join(NAMED_FILES_FILE))?.unwrap_or_default(),
            manifests: read_json(&dir.join(MANIFESTS_DIR_FILE))?.unwrap_or_default(),
        })
    }

    pub fn write(&self, dir: &Path) -> Result<()> {
        write_json(&dir.join(KEYS_FILE), &self.keys)?;
        files::write(&dir.join(config::FILE_NAME), self.config.to_yaml()?)?;
        write_json(&dir.join(NAMED_FILES_FILE), &self.files)?;
        write_json(&dir.join(MANIFESTS_DIR_FILE), &self.manifests)?;
        write_json(&dir.join(MANIFEST_FILE), &self.manifest)
    }
}

/// Packs the files in `dir`, reads the result as a restore would, and encrypts it if there are recipients.
pub async fn pack(dir: &Path, recipients: &[String]) -> Result<PathBuf> {
    let packed = dir.join(PACKED_FILE);
    program::run(Command::new("tar").current_dir(dir).args(["-czf", PACKED_FILE]).args(MEMBERS)).await?;

    remove_unpacked(dir)?;
    unpack(&packed, None, dir).await.context("the new archive cannot be read")?;
    verify_snapshot(dir).await?;

    if recipients.is_empty() {
        return Ok(packed);
    }
    let encrypted = packed.with_added_extension("age");
    let recipients = recipients.iter().map(|recipient| format!("--recipient={recipient}"));
    program::run(Command::new("age").args(recipients).arg("-o").arg(&encrypted).arg(packed)).await?;
    Ok(encrypted)
}

/// Unpacks an archive into `dir`. `identity` is the file of an age private key.
pub async fn unpack(archive: &Path, identity: Option<&Path>, dir: &Path) -> Result<Contents> {
    let mut packed = std::path::absolute(archive)?;
    if archive.extension().is_some_and(|extension| extension == "age") || identity.is_some() {
        let identity = identity.context("it is encrypted; pass its age private key with --identity")?;
        let plain = dir.join(PACKED_FILE);
        program::run(
            Command::new("age").arg("--decrypt").arg("--identity").arg(identity).arg("-o").arg(&plain).arg(&packed),
        )
        .await?;
        packed = plain;
    }

    // Only these names, so that tar cannot write anywhere else.
    let listed = program::run(Command::new("tar").arg("-tzf").arg(&packed)).await?;
    let names = MEMBERS.into_iter().filter(|name| !OPTIONAL.contains(name) || listed.lines().any(|line| line == *name));
    program::run(Command::new("tar").current_dir(dir).args(["--no-same-owner", "-xzf"]).arg(packed).args(names))
        .await?;
    Contents::read(dir)
}

pub fn remove_unpacked(dir: &Path) -> Result<()> {
    for name in MEMBERS {
        files::remove_file(&dir.join(name))?;
    }
    Ok(())
}

/// Checks every page of the snapshot in `dir`.
pub async fn verify_snapshot(dir: &Path) -> Result<()> {
    program::run(program::store(&["snapshot", "status"]).arg(dir.join(SNAPSHOT_FILE)))
        .await
        .context("the snapshot is corrupt")
        .map(drop)
}
