//! The faults of a run with data. Each begins and ends with all hosts running.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::json;
use xebec_chaos_core::data::Event;
use xebec_cluster::{Cluster, Host, kill_worker_host, start_host};

use super::{
    api::Api,
    databases::{Databases, LOCAL, NODES, ON_DISKS},
    disks::Disks,
    hosts,
};

const NODE_OBJECTS: &str = "/api/v1/nodes";
/// The longest time for which an object is missing. It is below the 40 s after which a missing Node's pods are collected.
const ABSENCE_MAX: Duration = Duration::from_secs(8);
/// The longest time from a change to the death of the leader that works on it.
const KILL_DELAY_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Fault {
    /// A claim is replaced and a disk moves; then the cluster is restored from an earlier backup
    Restore,
    /// The controllers' leader is killed while a claim is replaced and a disk moves
    Failover,
    /// A node returns with an older copy of its data directory
    OldNodeImage,
    /// A node returns without its data directory, and joins again
    NodeWithoutDisk,
    /// A local and a CSI claim are deleted, and new ones get their names
    RecreateClaims,
    /// A local and a CSI PersistentVolume are removed under their pods, and created again
    RecreateVolumes,
    /// A Node is deleted while its agent is down, and its disk is wanted on the other node
    RecreateNode,
    /// A local claim is deleted while its node is off, and the released volume is bound again
    RebindVolume,
}

pub(super) struct Nemesis<'run> {
    pub(super) cluster: &'run Cluster,
    pub(super) api: &'run Api,
    pub(super) disks: &'run Disks,
    pub(super) databases: &'run Databases<'run>,
    pub(super) rng: StdRng,
    /// The last archive. A restore may use that of an earlier round, and so undo other faults' repairs.
    pub(super) backup: Option<String>,
}

impl Nemesis<'_> {
    pub(super) fn inject(&mut self, fault: Fault) -> Result<()> {
        let index = self.rng.random_range(0..NODES.len());
        let local = LOCAL[index];
        let node = self.node(NODES[index])?;
        let on_disk = ON_DISKS[self.rng.random_range(0..ON_DISKS.len())];

        match fault {
            Fault::Restore => self.restore(local, on_disk),
            Fault::Failover => self.fail_over(local, on_disk),
            Fault::OldNodeImage => self.return_from_image(&node, local),
            Fault::NodeWithoutDisk => self.while_off(&node, || {
                hosts::lose_disk(&node)?;
                self.api.history.record(&Event::DiskLost { node: node.name.clone() })
            }),
            Fault::RecreateClaims => [local, on_disk].into_iter().try_for_each(|name| self.databases.replace(name)),
            Fault::RecreateVolumes => self.recreate_volumes([local, on_disk]),
            Fault::RecreateNode => self.recreate_node(on_disk),
            Fault::RebindVolume => self.while_off(&node, || self.databases.delete_and_rescue(local)),
        }
    }

    fn restore(&mut self, local: &str, on_disk: &str) -> Result<()> {
        let mut masters = self.cluster.spec.masters();
        masters.shuffle(&mut self.rng);
        let (first, others) = masters.split_first().context("the cluster has no master")?;

        let archive = match self.backup.take() {
            Some(earlier) if self.rng.random() => earlier,
            _ => self.api.until("a backup is taken", || hosts::back_up(self.cluster, first))?,
        };
        self.databases.move_away(on_disk)?;
        self.databases.replace(local)?;
        self.databases.settle()?;

        hosts::restore(self.cluster, first, &archive)?;
        for master in others {
            self.api.until(&format!("{} has joined", master.name), || {
                hosts::join(self.cluster, master, &hosts::join_command(self.cluster, first)?)
            })?;
        }
        self.backup = Some(archive);
        Ok(())
    }

    fn fail_over(&mut self, local: &str, on_disk: &str) -> Result<()> {
        let cluster = self.cluster;
        let leader = self.api.until("the controllers have a leader", || cluster.controllers_leader())?;
        let delay = self.up_to(KILL_DELAY_MAX);

        thread::scope(|scope| {
            let killer = scope.spawn(|| {
                thread::sleep(delay);
                hosts::kill_master(cluster, &leader)
            });
            self.databases.move_away(on_disk)?;
            self.databases.replace(local)?;
            killer.join().ok().context("the fault's thread panicked")?
        })?;
        start_host(cluster, &leader)
    }

    fn return_from_image(&mut self, node: &Host, local: &str) -> Result<()> {
        if self.rng.random::<bool>() || !hosts::has_image(node) {
            self.api.history.record(&Event::ImageTaken { node: node.name.clone() })?;
            self.api.until("a data directory is copied", || hosts::take_image(node))?;
        }

        // The image then lacks either the database's last rows, or its whole directory.
        if self.rng.random() {
            self.databases.replace(local)?;
        }
        self.databases.settle()?;

        self.while_off(node, || {
            hosts::restore_image(node)?;
            self.api.history.record(&Event::ImageRestored { node: node.name.clone() })
        })
    }

    fn recreate_volumes(&mut self, names: [&str; 2]) -> Result<()> {
        let manifests: Vec<_> = names.iter().map(|name| self.databases.remove_volume(name)).collect::<Result<_>>()?;
        thread::sleep(self.up_to(ABSENCE_MAX));

        manifests.iter().try_for_each(|manifest| self.databases.create_volume(manifest))?;
        names.iter().try_for_each(|name| self.databases.restart(name))
    }

    /// The old container goes on writing, so its disk must stay until the agent has returned and stopped it.
    fn recreate_node(&mut self, on_disk: &str) -> Result<()> {
        let node = self.node(&self.databases.current(on_disk)?.node)?;
        self.cluster.component(&node).kill()?;
        let path = format!("{NODE_OBJECTS}/{}", node.name);
        let metadata = self.api.get(&path)?["metadata"].take();
        self.api.delete(&path)?;

        // Either the agent registers it again, or a backup tool creates it, without a status.
        if self.rng.random() {
            let kept = json!({"name": node.name, "labels": metadata["labels"], "annotations": metadata["annotations"]});
            self.api.create(NODE_OBJECTS, &json!({"apiVersion": "v1", "kind": "Node", "metadata": kept}))?;
        }

        self.databases.move_away(on_disk)?;
        self.databases.force_delete_pods(on_disk, &node.name)?;
        thread::sleep(self.up_to(ABSENCE_MAX));
        start_host(self.cluster, &node)
    }

    fn while_off(&self, node: &Host, change: impl FnOnce() -> Result<()>) -> Result<()> {
        kill_worker_host(self.cluster, node)?;
        self.disks.forget_mounts(&node.name)?;
        change()?;

        // A node without its certificate needs a token, and so the API.
        self.api.until(&format!("{} starts", node.name), || start_host(self.cluster, node))
    }

    fn node(&self, name: &str) -> Result<Host> {
        let node = hosts::nodes(self.cluster).into_iter().find(|node| node.name == name);
        node.with_context(|| format!("there is no node {name}"))
    }

    fn up_to(&mut self, longest: Duration) -> Duration {
        longest.mul_f64(self.rng.random())
    }
}
