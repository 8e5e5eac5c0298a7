//! What an etcd snapshot tells of its cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use jiff::Timestamp;
use k8s_openapi::api::{coordination::v1::Lease, core::v1::ConfigMap};
use serde::de::DeserializeOwned;
use serde_json::Value;
use xebec_api::Release;
use xebec_installer_core::encryption;
use xebec_store_snapshot::{Database, SnapshotFile, read_versions};

use super::{InputError, source::contains_pem};
use crate::machine::{kubernetes_version::VERSION_KEY, records::KEYRING_KEY};

/// The keys whose values are kept in memory.
const EXAMINED: [&str; 7] = [
    VERSION_KEY,
    "pods/",
    "persistentvolumes/",
    "leases/kube-",
    "configmaps/kube-system/",
    "namespaces/kube-system",
    "services/endpoints/default/kubernetes",
];

/// The live keys, without the API server's prefix.
#[derive(Default)]
pub struct Snapshot {
    pub revision: i64,
    values: BTreeMap<String, Vec<u8>>,
    /// The provider and key of each encrypted value.
    encrypted: BTreeMap<String, String>,
}

/// Verifies the file's checksum, and returns it.
pub fn checksum(path: &Path) -> Result<[u8; 32], InputError> {
    Ok(SnapshotFile::verify(path, false)?.sha256)
}

/// The revision of the last put in etcd's own database. Leases that expire after the API servers have stopped only delete.
pub fn last_put(database: &Path) -> Result<i64, InputError> {
    let mut last = 0;
    read_versions(&Database::open(database)?, &mut |version| {
        if !version.key.is_tombstone {
            last = version.key.revision.0;
        }
        Ok(())
    })?;
    Ok(last)
}

impl Snapshot {
    /// `release` is the version that the cluster is to have. One that is in the store would take precedence.
    pub fn read(path: &Path, etcd_prefix: &str, release: Release) -> Result<Self, InputError> {
        let prefix = format!("/{}/", etcd_prefix.trim_matches('/'));
        let mut snapshot = Self::default();
        let mut has_keyring = false;

        read_versions(&Database::open(path)?, &mut |version| {
            snapshot.revision = version.key.revision.0;
            let Some(pair) = &version.kv else { return Ok(()) };

            let key = String::from_utf8_lossy(&pair.key);
            if key == KEYRING_KEY {
                has_keyring = !version.key.is_tombstone;
            } else if let Some(key) = key.strip_prefix(&prefix) {
                snapshot.record(key, (!version.key.is_tombstone).then_some(&pair.value));
            }
            Ok(())
        })?;

        if has_keyring {
            return Err(InputError::EarlierMasters);
        }
        if snapshot.values.get(VERSION_KEY).is_some_and(|recorded| *recorded != release.to_string().into_bytes()) {
            return Err(InputError::EarlierVersion(prefix + VERSION_KEY));
        }
        if !snapshot.values.keys().chain(snapshot.encrypted.keys()).any(|key| key == "namespaces/kube-system") {
            return Err(InputError::NoCluster(prefix));
        }
        Ok(snapshot)
    }

    fn record(&mut self, key: &str, value: Option<&[u8]>) {
        self.values.remove(key);
        self.encrypted.remove(key);
        let Some(value) = value else { return };

        let prefix = encryption::prefix_of(value);
        if !prefix.is_empty() {
            self.encrypted.insert(key.to_owned(), prefix);
        } else if EXAMINED.iter().any(|examined| key.starts_with(examined)) {
            self.values.insert(key.to_owned(), value.to_vec());
        }
    }

    /// The resources that could not be examined, since they are encrypted.
    pub fn unexamined(&self) -> BTreeSet<&str> {
        let hidden = self.encrypted.keys().filter(|key| EXAMINED.iter().any(|examined| key.starts_with(examined)));
        hidden.filter_map(|key| key.split('/').next()).collect()
    }

    pub fn list<T: DeserializeOwned>(&self, prefix: &str) -> impl Iterator<Item = Result<T, InputError>> {
        self.values.iter().filter(move |(key, _)| key.starts_with(prefix)).map(|(key, value)| decode(key, value))
    }

    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, InputError> {
        self.values.get(key).map(|value| decode(key, value)).transpose()
    }

    fn system_config(&self, name: &str, key: &str) -> Result<Option<String>, InputError> {
        let found: Option<ConfigMap> = self.get(&format!("configmaps/kube-system/{name}"))?;
        Ok(found.and_then(|found| found.data?.remove(key)))
    }

    /// kubeadm's ClusterConfiguration; null if it was never uploaded.
    pub fn cluster_configuration(&self) -> Result<Value, InputError> {
        let text = self.system_config("kubeadm-config", "ClusterConfiguration")?.unwrap_or_default();
        let document = xebec_yaml::read(text.as_bytes());
        Ok(document.map_err(|error| InputError::Object { key: "kubeadm-config".into(), source: error.into() })?.value)
    }

    pub fn last_heartbeat(&self) -> Result<Option<Timestamp>, InputError> {
        let leases: Vec<Lease> = self.list("leases/").collect::<Result<_, _>>()?;
        Ok(leases.into_iter().filter_map(|lease| Some(lease.spec?.renew_time?.0)).max())
    }

    pub fn require_ca(&self, ca_pem: &str) -> Result<(), InputError> {
        match self.system_config("extension-apiserver-authentication", "client-ca-file")? {
            Some(published)
                if !ca_pem.trim().split_inclusive("END CERTIFICATE-----").any(|ca| contains_pem(&published, ca)) =>
            {
                Err(InputError::OtherCluster)
            }
            _ => Ok(()),
        }
    }

    /// Fails unless an EncryptionConfiguration names the key of every encrypted value.
    pub fn require_keys(&self, config: &Value) -> Result<(), InputError> {
        let known = encryption::all_prefixes(config);
        match self.encrypted.iter().find(|(_, prefix)| !known.contains(prefix)) {
            Some((key, prefix)) => Err(InputError::MissingKey { key: key.clone(), prefix: prefix.clone() }),
            None => Ok(()),
        }
    }
}

fn decode<T: DeserializeOwned>(key: &str, stored: &[u8]) -> Result<T, InputError> {
    let failed = |source| InputError::Object { key: key.to_owned(), source };
    let value = xebec_api::codec::decode_any(stored).map_err(|error| failed(error.into()))?;
    serde_json::from_value(value).map_err(|error| failed(error.into()))
}
