//! The reference cluster's masters as installed machines: each has the files that `xebec init` writes, and runs
//! `xebec run master`, with its encryption, renewal and backups.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use anyhow::{Context as _, Result};
use xebec_pki::Keyring;

use crate::{
    Cluster, Host, State,
    machine::{
        INSTALLATION_FILE, Installation, Machine, MasterInstallation,
        config::{CloudProvider, Config},
        keys::{Keys, SharedKeys},
    },
    master::NODE_MONITOR_GRACE_PERIOD,
};

/// Makes the masters of a new cluster installed machines; call it before [`crate::up()`]. It leaves alone a cluster that
/// has run before, and one on the loopback address, whose masters cannot all have the standard ports.
///
/// # Errors
/// A file cannot be written.
pub fn install(cluster: &Cluster) -> Result<()> {
    let (spec, masters) = (&cluster.spec, cluster.spec.masters());
    let has_run = State::load(&spec.dir)?.is_some() || masters.iter().any(|host| host.dir.join("data").exists());
    if !spec.has_hosts() || has_run || masters.iter().all(|host| host.config_dir().is_some()) {
        return Ok(());
    }
    let shared = SharedKeys { generation: 1, rotation: None, keyring: Keyring::load_or_create(&spec.dir.join("pki"))? };
    let keys = Keys { sealing_key: xebec_pki::random_key()?, shared };
    for host in &masters {
        let machine = machine(cluster, host)?;
        keys.save(&machine)?;
        keys.write_files(&machine)?;
        // Where a master that is not installed has its certificates.
        let certificates = host.dir.join("certs");
        if fs::symlink_metadata(&certificates).is_err() {
            symlink(machine.cert_dir(), &certificates)
                .with_context(|| format!("failed to create {}", certificates.display()))?;
        }
        machine.save()?;
    }
    Ok(())
}

fn machine(cluster: &Cluster, host: &Host) -> Result<Machine> {
    let mut config = Config { data_dir: host.dir.join("data"), ..Config::default() };
    config.cluster.tls_sans = vec![cluster.spec.balancer().ip().to_string()];
    config.cluster.cloud_provider = Some(CloudProvider::Metal);
    let [a, b, c, _] = host.address.octets();
    config.cluster.load_balancer_addresses = vec![format!("{a}.{b}.{c}.200-{a}.{b}.{c}.239")];
    if cluster.spec.is_dual_stack() {
        config.cluster.load_balancer_addresses.push(format!("{}/124", crate::network::ipv6([a, b, c, 200].into())));
        config.cluster.secondary_pod_cidr = Some(crate::network::IPV6_POD_CIDR.parse()?);
        config.cluster.secondary_service_cidr = Some(crate::network::IPV6_SERVICE_CIDR.parse()?);
    }
    config.backup.directory = host.dir.join("backups");
    config.args.controllers = vec![format!("node-monitor-grace-period={NODE_MONITOR_GRACE_PERIOD}")];
    let master = MasterInstallation {
        initial_cluster: cluster.initial_cluster(),
        cluster_token: cluster.spec.name.clone(),
        joined: false,
        has_data: false,
        force_new_cluster: false,
    };
    let (name, address, join_id) = (host.name.clone(), host.address.into(), xebec_pki::random_key()?);
    let installation = Installation { name, address, join_id, master: Some(master), node: None };
    Ok(Machine { dir: host.dir.join("etc"), config, installation })
}

impl Host {
    /// The `--config-dir` of a master that [`install`] has set up.
    pub(crate) fn config_dir(&self) -> Option<PathBuf> {
        Some(self.dir.join("etc")).filter(|dir| dir.join(INSTALLATION_FILE).exists())
    }
}
