//! Three masters and hollow nodes on the loopback address.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};

use crate::{
    api::Api,
    credentials::{Credentials, connect},
    processes::{Process, command},
};

pub const MASTERS: usize = 3;
const PORTS_PER_MASTER: usize = 5;
/// Hollow nodes in one process, which keeps it below common limits of open files.
const NODES_PER_PROCESS: usize = 1000;
/// The only setting that is not the default: that range has room for 256 nodes.
const CLUSTER_CIDR: &str = "10.128.0.0/9";

pub struct Cluster<'a> {
    xebec: &'a Path,
    dir: &'a Path,
    pub credentials: Credentials,
    pub servers: Vec<String>,
    kubeconfig: String,
    pub api: Api,
    pub nodes: Vec<Process>,
    pub masters: Vec<Process>,
    /// How often masters that were killed since had become a leader.
    past_terms: usize,
}

impl<'a> Cluster<'a> {
    pub async fn start(xebec: &'a Path, dir: &'a Path) -> Result<Self> {
        let (credentials, ports) = (Credentials::create(dir)?, xebec_machine::free_ports(MASTERS * PORTS_PER_MASTER));
        let ports: Vec<_> = ports.chunks(PORTS_PER_MASTER).collect();
        let members = ports.iter().enumerate().map(|(index, ports)| format!("m{index}=https://127.0.0.1:{}", ports[2]));
        let members = members.collect::<Vec<_>>().join(",");
        let start = |(index, ports): (usize, &&[u16])| {
            let name = format!("m{index}");
            let mut master = command(
                xebec,
                Some("master"),
                &[
                    ("name", &name),
                    ("cert-dir", &credentials.file("")),
                    ("data-dir", &dir.join(&name).display().to_string()),
                    ("advertise-address", "127.0.0.1"),
                    ("secure-port", &ports[0].to_string()),
                    ("store-client-port", &ports[1].to_string()),
                    ("store-peer-port", &ports[2].to_string()),
                    ("scheduler-health-address", &format!("127.0.0.1:{}", ports[3])),
                    ("controllers-health-address", &format!("127.0.0.1:{}", ports[4])),
                    ("initial-cluster", &members),
                    ("cluster-cidr", CLUSTER_CIDR),
                ],
            );
            Process::start(dir, &name, &mut master)
        };
        let masters = ports.iter().enumerate().map(start).collect::<Result<_>>()?;
        let servers: Vec<_> = ports.iter().map(|ports| format!("https://127.0.0.1:{}", ports[0])).collect();
        let kubeconfig = credentials.kubeconfig(&servers[0], "admin", "system:masters")?;
        for server in servers.chunks(1) {
            Api(connect(&kubeconfig, server).await?.client()?).until_ready().await?;
        }
        let api = Api(connect(&kubeconfig, &servers).await?.client()?);
        Ok(Self { xebec, dir, credentials, servers, kubeconfig, api, nodes: Vec::new(), masters, past_terms: 0 })
    }

    /// Starts hollow nodes, which join with a bootstrap token as real ones do.
    pub fn add_nodes(&mut self, count: usize) -> Result<()> {
        let xebec = self.xebec.display().to_string();
        let token = xebec_machine::shell::run(&xebec, &["token", "create", "--kubeconfig", &self.kubeconfig])?;
        for first in (0..count).step_by(NODES_PER_PROCESS) {
            let name = format!("hollow{}", self.nodes.len());
            let mut nodes = command(
                self.xebec,
                Some("node"),
                &[
                    ("hollow", &NODES_PER_PROCESS.min(count - first).to_string()),
                    ("node-name", &name),
                    ("data-dir", &self.dir.join(&name).display().to_string()),
                    ("server", &self.servers.join(",")),
                    ("ca-cert-hash", &self.credentials.authorities.ca_hash()?),
                ],
            );
            self.nodes.push(Process::start(self.dir, &name, nodes.env("XEBEC_TOKEN", token.trim()))?);
        }
        Ok(())
    }

    /// How often a scheduler or the controllers have become the leader. Logs show a term that a Lease's reader would miss.
    pub fn terms(&self) -> Result<usize> {
        Ok(self.past_terms + self.masters.iter().map(terms).sum::<Result<usize>>()?)
    }

    /// Kills the master whose controllers lead, and returns how many leaderships it had.
    pub async fn kill_leader(&mut self) -> Result<usize> {
        let mut holders = Vec::new();
        for name in ["kube-controller-manager", "kube-scheduler"] {
            let lease =
                self.api.get(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{name}")).await?;
            let index = lease["spec"]["holderIdentity"].as_str().and_then(|name| name.strip_prefix('m')?.parse().ok());
            holders.push(index.filter(|index| *index < self.masters.len()).context("no master holds the Lease")?);
        }
        self.past_terms += terms(&self.masters.remove(holders[0]))?;
        Ok(holders.iter().filter(|holder| **holder == holders[0]).count())
    }
}

fn terms(master: &Process) -> Result<usize> {
    Ok(fs::read_to_string(&master.log)?.matches("became the leader").count())
}
