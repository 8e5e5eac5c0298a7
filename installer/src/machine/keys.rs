//! A master's copy of the cluster's keys, and the files that are derived from it.

use std::fs;

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use xebec_pki::{CertificateSummary, Issued, KeyKind, Keyring, Phase};

use super::{API_PORT, Machine, encryption, preflight, records::KEYRING_KEY, store_client::StoreClient, url};
use crate::{
    files::{self, read_json, write_json},
    kubeconfig,
};

/// The file in the certificate directory.
pub const KEYS_FILE: &str = "keyring.json";
/// The generation under which the certificates were issued.
const ISSUED_FILE: &str = "issued-generation";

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

        files::create_dir(&machine.cert_dir(), 0o755)?;
        let shared =
            SharedKeys { generation: 1, rotation: None, keyring: Keyring::load_or_create(&machine.cert_dir())? };
        let keys = Self { sealing_key: xebec_pki::random_key()?, shared };
        keys.save(machine)?;
        Ok(keys)
    }

    /// The keys of a new, empty store. Keys that the machine has are kept, but for the sealing key: with that, the new cluster
    /// would have the old one's ID, and its nodes would stop their pods. The old file stays beside the new one.
    pub fn create_for_new_cluster(machine: &Machine) -> Result<Self> {
        let path = machine.cert_dir().join(KEYS_FILE);
        let Some(found) = read_json::<Self>(&path)? else { return Self::load_or_create(machine) };

        let keys = Self { sealing_key: xebec_pki::random_key()?, ..found };
        files::replace(&path, serde_json::to_string_pretty(&keys)?)?;
        Ok(keys)
    }

    pub fn load(machine: &Machine) -> Result<Self> {
        let path = machine.cert_dir().join(KEYS_FILE);
        read_json(&path)?
            .with_context(|| format!("{} is missing; copy it from another master, or restore a backup", path.display()))
    }

    pub fn save(&self, machine: &Machine) -> Result<()> {
        let dir = machine.cert_dir();
        files::create_dir(&dir, 0o755)?;
        write_json(&dir.join(KEYS_FILE), self)
    }

    /// Replaces the machine's keys, whose generation may have the same number after a restore.
    pub fn install(&self, machine: &Machine) -> Result<()> {
        files::remove_file(&machine.cert_dir().join(ISSUED_FILE))?;
        self.save(machine)?;
        self.write_files(machine)
    }

    /// Identifies the cluster through all rotations and restores, and reveals nothing.
    pub fn fingerprint(&self) -> String {
        hash(&format!("cluster fingerprint {}", self.sealing_key))
    }

    /// It is salted: a snapshot of the store must not confirm a guess at a file with a secret.
    pub fn digest(&self, text: &str) -> String {
        hash(&format!("{text}{}", self.sealing_key))
    }

    /// The store's copy, and the revision at which it was written.
    pub async fn fetch(&self, store: &StoreClient) -> Result<Option<(SharedKeys, i64)>> {
        store.get(KEYRING_KEY).await?.map(|found| Ok((self.unseal(&found.value)?, found.mod_revision))).transpose()
    }

    pub fn seal(&self, shared: &SharedKeys) -> Result<Vec<u8>> {
        Ok(xebec_pki::seal(&self.sealing_key, &serde_json::to_vec(shared)?)?)
    }

    pub fn unseal(&self, sealed: &[u8]) -> Result<SharedKeys> {
        let plain = xebec_pki::unseal(&self.sealing_key, sealed).context("the store holds another cluster's keys")?;
        serde_json::from_slice(&plain)
            .map_err(|_| anyhow::anyhow!("the store's keys have a format that this version does not know"))
    }

    /// Writes all files that follow from the keys.
    pub fn write_files(&self, machine: &Machine) -> Result<()> {
        self.write_required_files(machine)?;
        self.renew(machine)
    }

    /// Writes what a master cannot start without: the CAs and keys, and certificates of this generation.
    pub fn write_required_files(&self, machine: &Machine) -> Result<()> {
        let dir = machine.cert_dir();
        self.shared.keyring.write(&dir)?;
        encryption::write_merged(machine, &self.shared.keyring)?;

        if read_json(&dir.join(ISSUED_FILE))? != Some(self.shared.generation) {
            machine.certificates()?.issue_all()?;
            write_json(&dir.join(ISSUED_FILE), &self.shared.generation)?;
            tracing::info!(generation = self.shared.generation, "master certificates issued");
        }
        Ok(())
    }

    /// Issues the certificates if they are due, and writes the administrator's kubeconfig.
    pub fn renew(&self, machine: &Machine) -> Result<()> {
        let certificates = machine.certificates()?;
        if certificates.needs_renewal(Timestamp::now().as_second()) {
            // Good certificates must not be replaced by ones that have expired once the clock is set.
            preflight::check_clock_is_set()?;
            certificates.issue_all()?;
            tracing::info!(generation = self.shared.generation, "master certificates issued");
        }

        let dir = machine.cert_dir();
        let read = |name: &str| fs::read_to_string(dir.join(name)).with_context(|| format!("failed to read {name}"));
        let admin = Issued { certificate_pem: read("admin.crt")?, key_pem: read("admin.key")? };
        let address = machine.virtual_ip().unwrap_or(machine.installation.address);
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

/// SHA-256 in hex.
pub fn hash(secret: &str) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(secret))
}
