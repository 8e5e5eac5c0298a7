//! The files of a new cluster's masters, written all at once, for callers that start the masters themselves.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use anyhow::Result;
use xebec_pki::Keyring;

use crate::machine::{
    INSTALLATION_FILE, Installation, Machine, MasterInstallation,
    config::Config,
    keys::{Keys, SharedKeys},
};

/// What the masters of one new cluster share.
pub struct Provisioner {
    keys: Keys,
    initial_cluster: String,
    cluster_token: String,
}

impl Provisioner {
    /// `initial_cluster` and `cluster_token` are the store's `--initial-cluster` and `--initial-cluster-token`.
    ///
    /// # Errors
    /// No random key can be made.
    pub fn new(keyring: Keyring, initial_cluster: String, cluster_token: String) -> Result<Self> {
        let shared = SharedKeys { generation: 1, rotation: None, keyring };
        let keys = Keys { sealing_key: xebec_pki::random_key()?, shared };
        Ok(Self { keys, initial_cluster, cluster_token })
    }

    /// Writes the files that `xebec init` would into the configuration directory `dir`.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn master(&self, dir: PathBuf, config: Config, name: String, address: IpAddr) -> Result<Machine> {
        let master = MasterInstallation {
            initial_cluster: self.initial_cluster.clone(),
            cluster_token: self.cluster_token.clone(),
            joined: false,
            has_data: false,
            force_new_cluster: false,
        };
        let installation = Installation { master: Some(master), ..Installation::new(name, address)? };
        let machine = Machine { dir, config, installation };

        self.keys.save(&machine)?;
        self.keys.write_files(&machine)?;
        machine.save()?;
        Ok(machine)
    }
}

/// Whether `dir` is the configuration directory of an installed machine.
pub fn is_installed(dir: &Path) -> bool {
    dir.join(INSTALLATION_FILE).exists()
}
