//! The reference cluster's masters as installed machines: each has the files that `xebec init` writes, and runs
//! `xebec run master`, with its encryption, renewal and backups.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use anyhow::{Context as _, Result};
use xebec_installer::{
    machine::config::{CloudProvider, Config},
    provision::{self, Provisioner},
};
use xebec_pki::Keyring;

use crate::{Cluster, Host, State, master::NODE_MONITOR_GRACE_PERIOD};

/// Makes the masters of a new cluster installed machines; call it before [`crate::up()`]. It leaves alone a cluster that
/// has run before, and one on the loopback address, whose masters cannot all have the standard ports.
///
/// # Errors
/// A file cannot be written.
pub fn install(cluster: &Cluster) -> Result<()> {
    let spec = &cluster.spec;
    let masters = cluster.spec.masters();
    let has_run = State::load(&spec.dir)?.is_some() || masters.iter().any(|host| host.dir.join("data").exists());
    if !spec.has_hosts() || has_run || masters.iter().all(|host| host.config_dir().is_some()) {
        return Ok(());
    }

    let keyring = Keyring::load_or_create(&spec.dir.join("pki"))?;
    let provisioner = Provisioner::new(keyring, cluster.initial_cluster(), spec.name.clone())?;
    for host in &masters {
        let config = config(cluster, host)?;
        let machine = provisioner.master(host.dir.join("etc"), config, host.name.clone(), host.address.into())?;

        // Where a master that is not installed has its certificates.
        let certificates = host.dir.join("certs");
        if fs::symlink_metadata(&certificates).is_err() {
            symlink(machine.cert_dir(), &certificates)
                .with_context(|| format!("failed to create {}", certificates.display()))?;
        }
    }
    Ok(())
}

fn config(cluster: &Cluster, host: &Host) -> Result<Config> {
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
    Ok(config)
}

impl Host {
    /// The `--config-dir` of a master that [`install`] has set up.
    pub(crate) fn config_dir(&self) -> Option<PathBuf> {
        Some(self.dir.join("etc")).filter(|dir| provision::is_installed(dir))
    }
}
