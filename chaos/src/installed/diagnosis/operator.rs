//! An operator who carries out the commands of a finding, while the fault is still in place.

use std::fs;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;
use xebec_chaos_core::diagnosis::{advice::Repair, verdict::Culprit};
use xebec_cluster::Host as Node;

use super::injection::{Injection, Machine as _};
use crate::installed::{
    cluster::{SERVE_MAX, words},
    host::Host as Master,
    testbed::Testbed,
};

pub(super) struct Operator<'run> {
    pub testbed: &'run Testbed<'run>,
    pub culprit: &'run Culprit,
    /// The healthy master on which `status` ran.
    pub master: &'run Master,
}

impl<'run> Operator<'run> {
    pub fn carry_out(&self, repair: &Repair, injection: &mut Injection<'_>) -> Result<()> {
        let Testbed { cluster, nodes, .. } = self.testbed;
        match repair {
            Repair::ReplaceMaster(name) => self.replace_master(name, injection),
            Repair::Join => match self.guilty_masters().next() {
                Some(master) => self.join(master),
                None => nodes.join(self.guilty_node()?),
            },
            Repair::StartUnit { unit, is_restart } => self.start_unit(unit, *is_restart),
            Repair::NetworkSetting(setting) => self.guilty_node()?.run(&format!("sysctl -w {setting}")),
            Repair::Xebec { words, is_there } => {
                let master = if *is_there { self.guilty_masters().next() } else { Some(self.master) };
                let ended = cluster.run(master.context("no master is guilty")?, words)?;
                ensure!(ended.is_success, "{}", ended.output.trim());
                // The command may have replaced the CA.
                nodes.copy_credentials(self.master)
            }
            Repair::RetireNode { node, words } => {
                ensure!(self.culprit.is_host(node), "{node} is healthy");
                nodes.power_off(nodes.find(node)?)?;
                self.testbed.set_retired_node(Some(node.clone()));
                self.kubectl(words)
            }
            Repair::Kubectl(words) => self.kubectl(words),
        }
    }

    fn guilty_masters(&self) -> impl Iterator<Item = &'run Master> {
        self.testbed.cluster.hosts.iter().filter(|master| self.culprit.is_host(&master.name))
    }

    fn guilty_node(&self) -> Result<&'run Node> {
        self.testbed.nodes.members.iter().find(|node| self.culprit.is_host(&node.name)).context("no node is guilty")
    }

    fn kubectl(&self, words: &[String]) -> Result<()> {
        let server = format!("--server={}", self.testbed.api.at(self.master.address).url());
        let words: Vec<&str> = [&server].into_iter().chain(words).map(String::as_str).collect();
        self.testbed.nodes.kubectl(&words).map(drop)
    }

    /// If an object is guilty, the advice is for all masters, one after the other.
    fn start_unit(&self, unit: &str, is_restart: bool) -> Result<()> {
        let Testbed { cluster, nodes, .. } = self.testbed;
        if unit == "xebec-master" {
            let is_meant =
                |master: &&Master| matches!(self.culprit, Culprit::Object(_)) || self.culprit.is_host(&master.name);
            for master in cluster.hosts.iter().filter(is_meant) {
                if is_restart {
                    master.service().stop()?;
                }
                master.start()?;
            }
            return Ok(());
        }

        let node = self.guilty_node()?;
        let process = match unit {
            "xebec-node" => nodes.agent(node),
            "containerd" => nodes.runtime(node),
            _ => bail!("no host has the unit {unit}"),
        };
        if is_restart {
            process.stop()?;
        }
        nodes.power_on(node)
    }

    /// The new machine has the old one's name and address, and neither its files nor its fault.
    fn replace_master(&self, name: &str, injection: &mut Injection<'_>) -> Result<()> {
        let is_named = |master: &&Master| master.name == name || master.address.to_string() == name;
        let old = self.guilty_masters().find(is_named).with_context(|| format!("{name} is not guilty"))?;
        self.testbed.cluster.require(self.master, &words(&format!("member remove {name}")))?;

        injection.heal()?;
        old.kill()?;
        for dir in [old.config_dir(), old.data_dir()] {
            fs::remove_dir_all(&dir).with_context(|| format!("failed to remove {}", dir.display()))?;
        }
        self.join(old)
    }

    fn join(&self, master: &Master) -> Result<()> {
        let cluster = self.testbed.cluster;
        cluster.require(master, &cluster.join_command(master, self.master)?).map(drop)
    }
}

/// Starts whatever a fault or its repair has left stopped, and takes a retired node back.
pub(super) fn bring_back(testbed: &Testbed<'_>) -> Result<()> {
    let Testbed { cluster, nodes, api, .. } = testbed;
    cluster.hosts.iter().try_for_each(Master::start)?;

    if let Some(node) = testbed.set_retired_node(None) {
        let path = format!("/api/v1/nodes/{node}");
        cluster.retry(SERVE_MAX, || {
            if api.exists(&path)? {
                api.patch(&path, &json!({"spec": {"taints": null}}))?;
            }
            Ok(())
        })?;
    }
    nodes.members.iter().try_for_each(|node| nodes.power_on(node))
}
