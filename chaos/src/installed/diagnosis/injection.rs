//! A fault that is in place, and how to undo it; and the faults of processes, disks and networks.
//!
//! Each way to undo must also work after the operator has repaired the fault.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use xebec_chaos_clock::Time;
use xebec_chaos_core::diagnosis::verdict::Culprit;
use xebec_chaos_disk::Conditions;
use xebec_cluster::Host as Node;
use xebec_machine::{
    process::{self, Slot},
    shell,
};

use crate::{
    installed::{cluster::SERVE_MAX, host::Host as Master, testbed::Testbed},
    packet_filter,
};

/// Named as a host's own firewall might be.
const FIREWALL: &str = "inet firewall";

/// A master or a node.
pub(super) trait Machine {
    fn name(&self) -> &str;
    fn namespace(&self) -> Result<&str>;

    fn culprit(&self) -> Culprit {
        Culprit::Hosts(vec![self.name().to_owned()])
    }

    /// Runs a command, whose words are separated by spaces, in its network namespace.
    fn run(&self, command: &str) -> Result<()> {
        let enter = ["netns", "exec", self.namespace()?];
        shell::run("ip", &enter.into_iter().chain(command.split(' ')).collect::<Vec<_>>()).map(drop)
    }
}

impl Machine for Master {
    fn name(&self) -> &str {
        &self.name
    }

    fn namespace(&self) -> Result<&str> {
        Ok(&self.namespace)
    }
}

impl Machine for Node {
    fn name(&self) -> &str {
        &self.name
    }

    fn namespace(&self) -> Result<&str> {
        self.network_namespace.as_deref().context("the node has no network namespace")
    }
}

/// It is healed when this is dropped, at the latest: a hung disk or process would block the end of the run.
pub(super) struct Injection<'run> {
    pub testbed: &'run Testbed<'run>,
    undo: Vec<Box<dyn Fn() -> Result<()> + 'run>>,
}

impl<'run> Injection<'run> {
    pub fn new(testbed: &'run Testbed<'run>) -> Self {
        Self { testbed, undo: Vec::new() }
    }

    pub fn on_heal(&mut self, undo: impl Fn() -> Result<()> + 'run) {
        self.undo.push(Box::new(undo));
    }

    /// Undoes the fault, the last step first. It starts no process that the fault has ended.
    pub fn heal(&mut self) -> Result<()> {
        let mut healed = Ok(());
        while let Some(undo) = self.undo.pop() {
            healed = healed.and(self.testbed.cluster.retry(SERVE_MAX, &undo));
        }
        healed.context("failed to undo the fault")
    }

    pub fn kill_master(&mut self, master: &Master) -> Result<Culprit> {
        master.kill().map(|()| master.culprit())
    }

    pub fn end_process(&mut self, node: &Node, process: &Slot, signal: Signal) -> Result<Culprit> {
        process.signal(signal).map(|()| node.culprit())
    }

    pub fn power_off(&mut self, node: &'run Node) -> Result<Culprit> {
        self.testbed.nodes.power_off(node)?;
        // Its namespace would go on routing, and refusing connections.
        self.drop_arriving(node, "")
    }

    pub fn hang(&mut self, host: &impl Machine, process: Slot) -> Result<Culprit> {
        process.signal(Signal::SIGSTOP)?;
        self.on_heal(move || process.signal(Signal::SIGCONT));
        Ok(host.culprit())
    }

    pub fn hang_child(&mut self, master: &'run Master, child: &'static str) -> Result<Culprit> {
        let pid = master.service().child(child).with_context(|| format!("{} has no {child}", master.name))?;
        process::send(pid, Signal::SIGSTOP)?;
        // By name: the supervisor may have replaced it.
        self.on_heal(move || master.service().child(child).map_or(Ok(()), |pid| process::send(pid, Signal::SIGCONT)));
        Ok(master.culprit())
    }

    pub fn break_disk(&mut self, master: &'run Master, conditions: Conditions) -> Result<Culprit> {
        master.disk.set(conditions);
        self.on_heal(|| {
            master.disk.set(Conditions::default());
            Ok(())
        });
        Ok(master.culprit())
    }

    pub fn set_clock(&mut self, master: &'run Master, ahead_seconds: i64) -> Result<Culprit> {
        master.clock.set(Time { ahead_seconds, drift_ppm: 0 })?;
        self.on_heal(|| Ok(master.clock.set(Time::default())?));
        Ok(master.culprit())
    }

    /// As after a boot at which the data's disk was not mounted.
    pub fn hide_store(&mut self, master: &'run Master) -> Result<Culprit> {
        master.kill()?;
        self.hide(master, master.data_dir().join("master/store"))?;
        self.on_heal(|| master.kill());
        master.start().map(|()| master.culprit())
    }

    pub fn hide(&mut self, host: &impl Machine, path: PathBuf) -> Result<Culprit> {
        let hidden = path.with_added_extension("hidden");
        fs::rename(&path, &hidden).with_context(|| format!("failed to move {}", path.display()))?;
        self.on_heal(move || Ok(fs::rename(&hidden, &path)?));
        Ok(host.culprit())
    }

    /// Drops packets before the host sees them, as a fault of the network does.
    pub fn drop_arriving(&mut self, host: &'run impl Machine, packets: &str) -> Result<Culprit> {
        let namespace = host.namespace()?;
        packet_filter::drop_arriving(Some(namespace), "eth0", Some(packets))?;
        self.on_heal(move || packet_filter::drop_arriving(Some(namespace), "eth0", None));
        Ok(host.culprit())
    }

    /// Drops packets in the host's own firewall, before any address is translated.
    pub fn filter(&mut self, host: &'run impl Machine, hook: &str, kinds: &[&str]) -> Result<Culprit> {
        let rules: String = kinds.iter().map(|packets| format!("{packets} drop; ")).collect();
        let chain = format!("chain rules {{ type filter hook {hook} priority raw; {rules}}}");
        host.run(&format!("nft table {FIREWALL} {{ {chain}; }}"))?;
        self.on_heal(|| host.run(&format!("nft add table {FIREWALL}; delete table {FIREWALL}")));
        Ok(host.culprit())
    }

    pub fn flush_ruleset(&mut self, node: &'run Node) -> Result<Culprit> {
        node.run("nft flush ruleset")?;
        // It writes all its rules when it starts.
        let agent = self.testbed.nodes.agent(node);
        self.on_heal(move || agent.kill());
        Ok(node.culprit())
    }

    pub fn stop_forwarding(&mut self, node: &'run Node) -> Result<Culprit> {
        node.run("sysctl -w net.ipv4.ip_forward=0")?;
        self.on_heal(|| node.run("sysctl -w net.ipv4.ip_forward=1"));
        Ok(node.culprit())
    }

    /// By a rule of policy routing, as a VPN client leaves one: the agent's own routes stay as they are.
    pub fn blackhole_pods(&mut self, node: &'run Node) -> Result<Culprit> {
        for other in self.testbed.nodes.members.iter().filter(|other| other.name != node.name) {
            let found = self.testbed.api.get(&format!("/api/v1/nodes/{}", other.name))?;
            let range = found["spec"]["podCIDR"].as_str().context("a node has no podCIDR")?;
            let rule = format!("to {range} priority 100 blackhole");
            node.run(&format!("ip rule add {rule}"))?;
            self.on_heal(move || node.run(&format!("ip rule delete {rule}")));
        }
        Ok(node.culprit())
    }
}

impl Drop for Injection<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.heal() {
            tracing::warn!(error = format!("{error:#}"), "failed to heal a fault");
        }
    }
}
