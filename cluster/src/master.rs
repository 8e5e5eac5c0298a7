//! A master host: its certificates and its supervisor process.

use anyhow::Result;
use xebec_pki::{ClusterAuthorities, MasterNames};

use crate::{Cluster, Host, kubernetes_version, local_volumes};
use xebec_machine::process::Launch;

/// Time without a heartbeat after which a node is marked not ready; upstream's default is 50 s.
pub(crate) const NODE_MONITOR_GRACE_PERIOD: &str = "8s";

impl Cluster {
    pub(crate) fn prepare_master(&self, authorities: &ClusterAuthorities, host: &Host) -> Result<()> {
        if host.config_dir().is_some() {
            return Ok(());
        }
        let names = MasterNames {
            host: host.name.clone(),
            addresses: vec![host.address.into(), std::net::Ipv4Addr::LOCALHOST.into()],
            api_addresses: self.spec.api_addresses(),
            cluster_domain: "cluster.local".into(),
        };
        authorities.write_master(&names, &host.dir.join("certs"))?;
        Ok(())
    }

    pub(crate) fn start_master(&self, host: &Host) -> Result<bool> {
        self.component(host).start(&self.master_launch(host))
    }

    /// The command that starts a master, with the host's own wall clock if it has one.
    pub fn master_launch(&self, host: &Host) -> Launch {
        let mut argv = vec![self.spec.binary.display().to_string()];
        argv.extend(match host.config_dir() {
            Some(dir) => vec!["run".into(), "master".into(), format!("--config-dir={}", dir.display())],
            None => self.master_args(host),
        });

        let mut env = self.spec.clock_environment(host);
        env.extend(kubernetes_version::variable(&self.spec));
        Launch { argv, network_namespace: host.network_namespace.clone(), env }
    }

    pub(crate) fn initial_cluster(&self) -> String {
        let members: Vec<_> =
            self.spec.masters().iter().map(|m| format!("{}={}", m.name, m.store_peer_url())).collect();
        members.join(",")
    }

    fn master_args(&self, host: &Host) -> Vec<String> {
        let mut argv = vec![
            "master".to_owned(),
            format!("--name={}", host.name),
            format!("--cert-dir={}", host.dir.join("certs").display()),
            format!("--data-dir={}", host.dir.join("data").display()),
            format!("--advertise-address={}", host.address),
            format!("--secure-port={}", host.ports[0]),
            format!("--store-client-port={}", host.ports[1]),
            format!("--store-peer-port={}", host.ports[2]),
            format!("--initial-cluster={}", self.initial_cluster()),
            format!("--initial-cluster-token={}", self.spec.name),
            format!("--node-monitor-grace-period={NODE_MONITOR_GRACE_PERIOD}"),
        ];
        if local_volumes::are_enabled(&self.spec) {
            argv.push("--controllers-arg=local-volumes=true".to_owned());
        }
        if !self.spec.has_hosts() {
            // Masters on one address need distinct health ports.
            argv.push(format!("--scheduler-health-address={}:{}", host.address, host.ports[0] + 3));
            argv.push(format!("--controllers-health-address={}:{}", host.address, host.ports[0] + 4));
        }
        argv
    }
}
