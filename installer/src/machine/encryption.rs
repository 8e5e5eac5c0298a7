//! The API server's EncryptionConfiguration: the keyring's, or the operator's with the keyring's keys added.

use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::Value;
use xebec_installer_core::{
    args::{self, ENCRYPTION_FLAG},
    encryption,
};
use xebec_pki::{ENCRYPTION_FILE, Keyring};

use super::{Machine, read_document, store_client::StoreClient};
use crate::files;

/// Needs every Secret decrypted, and returns none.
pub const SECRETS_PATH: &str = "/api/v1/secrets?labelSelector=xebec.io/status-probe";
const MERGED_FILE: &str = "encryption-merged.json";

/// A Secret as the store has it.
pub struct StoredSecret {
    /// `NAMESPACE/NAME`
    pub name: String,
    /// Names the provider and the key; empty if it is not encrypted.
    pub prefix: String,
}

impl Machine {
    /// The API server's `--encryption-provider-config`, which replaces the one in config.yaml.
    pub fn encryption_config(&self) -> PathBuf {
        self.cert_dir().join(if own_config(self).is_some() { MERGED_FILE } else { ENCRYPTION_FILE })
    }
}

/// The operator's file.
pub fn own_config(machine: &Machine) -> Option<&Path> {
    let path = args::value(&machine.config.args.apiserver, ENCRYPTION_FLAG).map(Path::new);
    path.filter(|path| *path != machine.cert_dir().join(ENCRYPTION_FILE))
}

/// What the API server would get from the machine's files as they are now.
pub fn effective_config(machine: &Machine, keyring: &Keyring) -> Result<Value> {
    Ok(with_keyring(own_config(machine).map(read_document).transpose()?, keyring))
}

pub fn with_keyring(own: Option<Value>, keyring: &Keyring) -> Value {
    match own {
        Some(own) => encryption::merge(own, &keyring.encryption_config()),
        None => keyring.encryption_config(),
    }
}

/// The operator's configuration as the API server has read it. The file may have been edited since.
pub fn own_config_in_use(machine: &Machine) -> Result<Option<Value>> {
    // Release 0.4 leaves the merged file behind. The last good configuration is the previous run's until the master is ready.
    if own_config(machine).is_none() && own_config(&machine.with_config(machine.running_config()?)).is_none() {
        return Ok(None);
    }
    Ok(files::read_json(&machine.cert_dir().join(MERGED_FILE))?.map(encryption::unmerge))
}

pub fn write_merged(machine: &Machine, keyring: &Keyring) -> Result<()> {
    if own_config(machine).is_none() {
        return files::remove_file(&machine.cert_dir().join(MERGED_FILE));
    }
    files::write_json(&machine.encryption_config(), &effective_config(machine, keyring)?)
}

/// The Secrets whose prefix is wanted. They are read from the store itself, since the API does not tell a Secret's key.
pub async fn stored_secrets(machine: &Machine, is_wanted: impl Fn(&String) -> bool) -> Result<Vec<StoredSecret>> {
    let secrets = machine.registry_key("secrets/");

    let mut found = Vec::new();
    let visit = |name: String, value: &[u8]| {
        let prefix = encryption::prefix_of(value);
        if is_wanted(&prefix) {
            found.push(StoredSecret { name, prefix });
        }
        Ok(())
    };
    StoreClient::local(machine)?.scan(&secrets, visit).await?;
    Ok(found)
}
