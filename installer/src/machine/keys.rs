//! A master's copy of the cluster's keys, and the files that are derived from it.

use std::fs;

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use xebec_pki::{CertificateSummary, Issued, KeyKind, Keyring, Phase};

use super::{API_PORT, Machine, read_json, url, write_json};
use crate::kubeconfig;

/// The file in the certificate directory.
pub const KEYS_FILE: &str = "keyring.json";

/// The keys as the store has them. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Serialize, Deserialize)]
pub struct SharedKeys {
    /// Grows with every change; each master restarts once to take it.
    pub generation: u64,
    /// The rotation that is in progress.
    pub rotation: Option<Rotation>,
    pub keyring: Keyring,
}

/// What is being replaced beside the masters' certificates, and the last step that was taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub kinds: Vec<KeyKind>,
    pub phase: Phase,
}

/// A master's file. One atomic write replaces all keys; the PEM files follow from it at each start.
#[derive(Clone, Serialize, Deserialize)]
pub struct Keys {
    /// Encrypts the copy in the store, so that a snapshot alone reveals neither keys nor Secrets.
    pub sealing_key: String,
    pub shared: SharedKeys,
}

impl Keys {
    /// The machine's keys; a new cluster's if it has none.
    pub fn load_or_create(machine: &Machine) -> Result<Self> {
        if let Some(keys) = read_json(&machine.cert_dir().join(KEYS_FILE))? {
            return Ok(keys);
        }
        let shared =
            SharedKeys { generation: 1, rotation: None, keyring: Keyring::load_or_create(&machine.cert_dir())? };
        let keys = Self { sealing_key: xebec_pki::random_key()?, shared };
        keys.save(machine)?;
        Ok(keys)
    }

    pub fn load(machine: &Machine) -> Result<Self> {
        let path = machine.cert_dir().join(KEYS_FILE);
        read_json(&path)?
            .with_context(|| format!("{} is missing; run `xebec reset`, and join this master again", path.display()))
    }

    pub fn save(&self, machine: &Machine) -> Result<()> {
        let dir = machine.cert_dir();
        fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        write_json(&dir.join(KEYS_FILE), self)
    }

    pub fn seal(&self, shared: &SharedKeys) -> Result<Vec<u8>> {
        Ok(xebec_pki::seal(&self.sealing_key, &serde_json::to_vec(shared)?)?)
    }

    pub fn unseal(&self, sealed: &[u8]) -> Result<SharedKeys> {
        let plain = xebec_pki::unseal(&self.sealing_key, sealed).context("the store holds another cluster's keys")?;
        serde_json::from_slice(&plain)
            .map_err(|_| anyhow::anyhow!("the store's keys have a format that this version does not know"))
    }

    /// Writes the CAs and keys, issues the master's certificates if they are not of this generation or are due, and writes the
    /// administrator's kubeconfig.
    pub fn write_files(&self, machine: &Machine) -> Result<()> {
        let dir = machine.cert_dir();
        self.shared.keyring.write(&dir)?;
        let (certificates, marker) = (machine.certificates()?, dir.join("issued-generation"));
        if read_json(&marker)? != Some(self.shared.generation)
            || certificates.needs_renewal(Timestamp::now().as_second())
        {
            certificates.issue_all()?;
            write_json(&marker, &self.shared.generation)?;
            tracing::info!(generation = self.shared.generation, "master certificates issued");
        }
        let read = |name: &str| fs::read_to_string(dir.join(name)).with_context(|| format!("failed to read {name}"));
        let admin = Issued { certificate_pem: read("admin.crt")?, key_pem: read("admin.key")? };
        let address = machine.config.cluster.virtual_ip.map_or(machine.installation.address, Into::into);
        kubeconfig::write(&machine.kubeconfig(), "xebec", &url(address, API_PORT), &read("ca.crt")?, &admin)
    }
}

/// The cluster CA that signs now.
pub fn active_ca(machine: &Machine) -> Result<CertificateSummary> {
    let path = machine.cert_dir().join("ca.crt");
    Ok(CertificateSummary::from_pem(
        &fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?,
    )?)
}
