//! Members on hosts of their own.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use xebec_chaos_disk::{Disk, Names};
use xebec_cluster::{ClusterSpec, Host, master, network, with_cleanup};
use xebec_machine::process::{Launch, Slot};

use super::{Claim, Hosts, Identities, Member, OF_STORES};

/// Which program the members run; both take etcd's flags.
#[derive(Clone, Debug)]
pub enum Program {
    /// `xebec store`.
    Xebec(PathBuf),
    /// A stock etcd.
    Etcd(PathBuf),
}

impl Program {
    fn argv(&self) -> Vec<String> {
        match self {
            Self::Xebec(binary) => vec![binary.display().to_string(), "store".to_owned()],
            Self::Etcd(binary) => vec![binary.display().to_string()],
        }
    }
}

/// Members that the run started; dropping it ends them and removes their hosts and data. Logs stay.
#[derive(Debug)]
pub struct StoreCluster {
    hosts: Hosts,
    /// The members' hosts, and last the spare one.
    machines: Vec<Host>,
    /// Held as long as the names and addresses are in use.
    _claim: Claim,
    removed: bool,
}

/// Options for the members or masters under test.
#[derive(Clone, Debug)]
pub(crate) struct ClusterOptions {
    /// Members of a store; a control plane has three masters.
    pub(crate) members: u8,
    /// Further flags for each.
    pub(crate) arguments: Vec<String>,
    /// Put each member's data on its own [`Disk`], with this durability of directory entries.
    pub(crate) disks: Option<Names>,
    /// Each has a wall clock of its own.
    pub(crate) clocks: bool,
    /// Another build to move members to and from.
    pub(crate) upgrade_to: Option<PathBuf>,
}

impl StoreCluster {
    /// Makes hosts and starts a member on each. Without root, members share the loopback address.
    ///
    /// # Errors
    /// A host cannot be made or a member not be started; what was made is removed again.
    pub(crate) fn create(program: &Program, dir: &Path, options: &ClusterOptions) -> Result<Self> {
        let claim = Claim::take(&OF_STORES)?;
        let swept = xebec_chaos_disk::sweep().context("cannot look for disks of dead runs")?;
        tracing::debug!(swept, "disks that a killed run left behind");

        let binary = PathBuf::new();
        let name = claim.name();
        let placement = claim.placement();
        let spec = ClusterSpec { name, dir: dir.to_owned(), binary, placement, workers: 0, hollow: None };
        let machines = (0..=options.members).map(|index| master(&spec, index)).collect();
        let mut cluster = Self { hosts: Hosts::new(spec, Vec::new()), machines, _claim: claim, removed: false };

        match cluster.bring_up(program, options) {
            Ok(()) => Ok(cluster),
            Err(error) => with_cleanup(Err(error), cluster.remove()),
        }
    }

    fn bring_up(&mut self, program: &Program, options: &ClusterOptions) -> Result<()> {
        network::ensure_bridge(&self.hosts.spec)?;
        self.hosts.identities = Some(Identities::create(self.hosts.spec.dir.join("certs"))?);

        let (spare, voters) = self.machines.split_last().context("there are no hosts")?;
        let peers: Vec<_> = voters.iter().map(|host| format!("{}={}", host.name, host.store_peer_url())).collect();
        for host in voters {
            let member = self.make(program, host.clone(), options, &peers.join(","))?;
            self.hosts.members.push(member);
        }
        self.hosts.spare = Some(self.make(program, spare.clone(), options, "")?);

        let first = self.hosts.members.first().map(Member::program);
        self.hosts.programs = first.into_iter().chain(options.upgrade_to.clone()).collect();
        self.hosts.members.iter().try_for_each(Member::start)
    }

    fn make(&self, program: &Program, host: Host, options: &ClusterOptions, initial_cluster: &str) -> Result<Member> {
        let identities = self.hosts.identities()?;
        fs::create_dir_all(&host.dir).with_context(|| format!("cannot make {}", host.dir.display()))?;
        network::ensure_host(&self.hosts.spec, &host)?;
        identities.issue_member(&host)?;

        let client = host.store_client_url();
        let peer = host.store_peer_url();
        let mut argv = program.argv();
        let flags = [
            ("--name", host.name.as_str()),
            ("--data-dir", &host.dir.join("data").display().to_string()),
            ("--listen-client-urls", &client),
            ("--advertise-client-urls", &client),
            ("--listen-peer-urls", &peer),
            ("--initial-advertise-peer-urls", &peer),
            ("--initial-cluster", initial_cluster),
            ("--initial-cluster-token", "xebec-chaos"),
        ];
        argv.extend(flags.iter().map(|(flag, value)| format!("{flag}={value}")));
        argv.extend(identities.flags(&host));
        argv.extend_from_slice(&options.arguments);

        if options.clocks {
            self.hosts.spec.make_clock(&host)?;
        }
        let env = self.hosts.spec.clock_environment(&host);
        let launch = Launch { argv, network_namespace: host.network_namespace.clone(), env };
        let slot = Slot::new(&host.dir, "store");

        let disk = options.disks.map(|names| Disk::mount(&host.dir.join("data"), &host.dir.join("disk"), names));
        let disk = disk.transpose().with_context(|| format!("cannot mount a disk for {}", host.name))?;
        let mut member = Member::new(host, slot, launch, identities.client());
        member.disk = disk;
        Ok(member)
    }

    /// The hosts that faults break.
    pub fn hosts(&self) -> &Hosts {
        &self.hosts
    }

    /// Ends the members and removes hosts and data, all of it even if some of it fails.
    ///
    /// # Errors
    /// The first thing that failed.
    pub fn remove(&mut self) -> Result<()> {
        let mut first = Ok(());
        let mut keep = |result: Result<()>| {
            if first.is_ok() {
                first = result;
            }
        };

        let spare = self.hosts.spare.take();
        for member in self.hosts.members.drain(..).chain(spare) {
            member.remove_delay();
            keep(member.kill());
            if let Some(disk) = &member.disk {
                keep(disk.remove().with_context(|| format!("cannot remove the disk of {}", member.name())));
            }
            keep(self.hosts.spec.remove_clock(&member.host));
            let data = member.data();
            if data.exists() {
                keep(fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display())));
            }
        }

        // Private keys must not outlive the run.
        for dir in self.hosts.identities.take().iter().flat_map(|identities| identities.dirs(&self.machines)) {
            if dir.exists() {
                keep(fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display())));
            }
        }

        for host in &self.machines {
            keep(network::remove_host(&self.hosts.spec, host));
        }
        self.removed = true;
        keep(network::remove_bridge(&self.hosts.spec));
        first
    }
}

impl Drop for StoreCluster {
    fn drop(&mut self) {
        if !self.removed
            && let Err(error) = self.remove()
        {
            tracing::warn!(%error, "failed to remove the store under test");
        }
    }
}
