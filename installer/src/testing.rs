//! Machines for tests.

use tempfile::TempDir;

use crate::machine::{Installation, Machine, MasterInstallation, config::Config};

/// A master that has never started, in a directory of its own, for which `DIR` stands in `config`.
pub fn machine(config: &str) -> (TempDir, Machine) {
    let dir = TempDir::new().unwrap();
    let config = format!("dataDir: DIR/data\n{config}").replace("DIR/", &format!("{}/", dir.path().display()));
    let mut installation = Installation::new("m1".into(), [192, 0, 2, 1].into()).unwrap();
    installation.master = Some(MasterInstallation {
        initial_cluster: "m1=https://192.0.2.1:2380".into(),
        cluster_token: "test".into(),
        joined: false,
        has_data: false,
        force_new_cluster: false,
    });

    let machine = Machine::new(dir.path(), Config::parse(&config).unwrap(), installation);
    machine.save().unwrap();
    (dir, machine)
}
