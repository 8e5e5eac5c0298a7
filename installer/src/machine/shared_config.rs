//! The configuration that masters share: as a machine's files have it, as the store has it, and what each master publishes of it.

use std::{collections::BTreeMap, fs};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use xebec_installer_core::{
    args,
    config_revisions::{self, History, SharedConfig},
    config_rollout::{MasterConfig, Masters},
    report::Report,
    shared_config::{Digests, is_shared_flag},
};

use super::{
    Machine,
    config::Config,
    encryption,
    keys::Keys,
    named_files::NamedFiles,
    records::{CONFIG_KEY, MASTERS_PREFIX, SHARED_CONFIG_PREFIX},
    sealed::Sealed,
    store_client::StoreClient,
};

/// The system keeps the files below these up to date, such as its CA bundle, or they hold one machine's credentials.
const OWN_DIRS: [&str; 6] = ["/etc/ssl", "/etc/pki", "/usr/share", "/usr/lib", "/run", "/var/run"];

/// What a master publishes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub running: Digests,
    pub files: Digests,
    #[serde(default)]
    pub rollout: Option<MasterConfig>,
}

/// The records of the current members.
#[derive(Default)]
pub struct Published {
    /// `None` if this master has published none.
    pub running: Option<Digests>,
    pub others: BTreeMap<String, Digests>,
}

/// Of the settings that are compared while the store has no revision.
pub fn digests(machine: &Machine, keys: &Keys) -> Digests {
    let mut settings = BTreeMap::<String, String>::new();

    let mut names = machine.config.cluster.tls_sans.clone();
    names.sort();
    settings.extend((!names.is_empty()).then(|| ("cluster.tlsSANs".to_owned(), names.join(","))));

    for arg in &machine.config.args.apiserver {
        let (flag, value) = args::split(arg);
        if !is_shared_flag(flag) {
            continue;
        }
        let content =
            args::files(arg).first().map(|path| data_encoding::HEXLOWER.encode(&fs::read(path).unwrap_or_default()));
        *settings.entry(format!("the API server's {flag}")).or_default() += content.as_deref().unwrap_or(value);
    }

    settings.into_iter().map(|(setting, value)| (setting, keys.digest(&value))).collect()
}

pub async fn published(machine: &Machine) -> Result<Published> {
    let store = StoreClient::local(machine)?;
    let mut records = store.list::<Record>(SHARED_CONFIG_PREFIX).await?;
    let members = store.members().await?;

    let running = records.remove(&machine.installation.name).map(|own| own.running);
    records.retain(|name, _| members.iter().any(|member| member.name == *name));
    Ok(Published { running, others: records.into_iter().map(|(name, record)| (name, record.files)).collect() })
}

/// What the current run of each member has published. A master that was downgraded leaves its last record behind.
pub async fn masters(store: &StoreClient) -> Result<Masters> {
    let mut records = store.list::<Record>(SHARED_CONFIG_PREFIX).await?;
    let reports = store.list::<Report>(MASTERS_PREFIX).await?;

    let mut of_current_run = |name: &str| {
        let program = reports.get(name)?.program.as_ref()?;
        records.remove(name)?.rollout.filter(|rollout| rollout.run_id == program.run_id)
    };
    Ok(store.members().await?.iter().map(|member| (member.label(), of_current_run(&member.name))).collect())
}

/// The files of the revision that this master runs. There are none while it tries an edit, which is no revision yet.
pub async fn running_files(machine: &Machine) -> Result<NamedFiles> {
    let keys = Keys::load(machine)?;
    let own = masters(&StoreClient::local(machine)?).await?.remove(&machine.installation.name).flatten();
    let Some(own) = own else { return Ok(NamedFiles::default()) };

    let revisions = Revisions::read(machine, &keys).await?;
    let mut stored = revisions.history.value().into_iter().flat_map(History::revisions);
    let running = stored.find(|revision| digest(&revision.config, &keys) == own.running);
    Ok(NamedFiles(running.map(|revision| revision.config.files.clone()).unwrap_or_default()))
}

/// The shared part of the machine's files. A named file that cannot be read is left out; the configuration check reports it.
pub fn read(machine: &Machine) -> SharedConfig {
    let entries = machine.config.args.of_master().filter(|arg| config_revisions::is_shared(arg));
    let mut files = NamedFiles::of_entries(machine, entries).files.0;
    files.retain(|path, _| {
        encryption::own_config(machine) == Some(path) || !OWN_DIRS.iter().any(|dir| path.starts_with(dir))
    });
    SharedConfig::new(&json!(machine.config), files)
}

pub fn digest(shared: &SharedConfig, keys: &Keys) -> String {
    keys.digest(&json!(shared).to_string())
}

/// The machine's configuration with another shared part.
pub fn merged(machine: &Machine, shared: &SharedConfig) -> Result<Config> {
    let mut document = json!(machine.config);
    shared.write_into(&mut document);
    Ok(serde_json::from_value(document)?)
}

/// The EncryptionConfiguration that the API server has under this shared part.
pub fn encryption_config(machine: &Machine, shared: &SharedConfig, keys: &Keys) -> Result<Value> {
    let configured = machine.with_config(merged(machine, shared)?);
    let own = encryption::own_config(&configured).and_then(|path| NamedFiles(shared.files.clone()).document(path));
    Ok(encryption::with_keyring(own, &keys.shared.keyring))
}

/// Gives the machine's files this shared part. What they said before is kept beside them.
pub fn write(machine: &Machine, shared: &SharedConfig) -> Result<()> {
    NamedFiles(shared.files.clone()).write()?;
    if read(machine) == *shared {
        // The operator's order and comments stay.
        return machine.config.save(&machine.dir);
    }
    merged(machine, shared)?.save(&machine.dir)
}

/// The store's revisions, as they were last read.
pub struct Revisions {
    pub history: Sealed<History>,
    /// The digest of the current one.
    pub current: Option<String>,
}

impl Revisions {
    pub fn new(machine: &Machine, keys: &Keys) -> Result<Self> {
        Ok(Self { history: Sealed::new(machine, keys, CONFIG_KEY)?, current: None })
    }

    pub async fn read(machine: &Machine, keys: &Keys) -> Result<Self> {
        let mut revisions = Self::new(machine, keys)?;
        revisions.refresh(keys).await?;
        Ok(revisions)
    }

    /// As this master's member knows them, also without a quorum.
    pub async fn read_serializable(machine: &Machine, keys: &Keys) -> Result<Self> {
        let mut revisions = Self { history: Sealed::new(machine, keys, CONFIG_KEY)?.serializable(), current: None };
        revisions.refresh(keys).await?;
        Ok(revisions)
    }

    pub async fn refresh(&mut self, keys: &Keys) -> Result<()> {
        if self.history.refresh().await? {
            self.current = self.history.value().map(|history| digest(&history.current.config, keys));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::testing;

    #[test]
    fn a_master_that_takes_a_revision_has_exactly_that_one_and_its_own_settings() {
        let (source_dir, source) =
            testing::machine("backup: {interval: 1d}\nargs: {apiserver: [audit-policy-file=DIR/audit]}");
        let policy = source_dir.path().join("audit");
        fs::write(&policy, "new").unwrap();
        let revision = read(&source);
        fs::write(&policy, "old").unwrap();
        fs::set_permissions(&policy, fs::Permissions::from_mode(0o640)).unwrap();

        let (dir, other) = testing::machine("cluster: {tlsSANs: [old]}\nargs: {node: [max-pods=9]}");
        write(&other, &revision).unwrap();

        let written = Machine::load(dir.path()).unwrap();
        assert!(read(&written) == revision);
        assert_eq!(policy.metadata().unwrap().permissions().mode() & 0o777, 0o640);
        assert_eq!(fs::read_to_string(policy).unwrap(), "new");
        assert_eq!(written.config.args.node, ["max-pods=9"]);
        assert_eq!(written.config.data_dir, other.config.data_dir);
    }

    #[test]
    fn the_record_of_a_master_without_revisions_is_read() {
        assert_eq!(serde_json::from_str::<Record>(r#"{"running": {}, "files": {}}"#).unwrap().rollout, None);
    }
}
