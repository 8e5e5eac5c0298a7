//! One member: a process on a host of its own.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
};

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use xebec_chaos_disk::{Disk, Loss};
use xebec_cluster::Host;
use xebec_machine::process::{Launch, Slot};
use xebec_pki::ClientTls;

use super::Hosts;
use crate::{
    delay::{Delay, Latency},
    etcd::Etcd,
    packet_filter,
};

/// A member that the run started.
#[derive(Debug)]
pub struct Member {
    pub(crate) host: Host,
    pub(crate) slot: Slot,
    launch: Mutex<Launch>,
    /// TLS configuration of its clients.
    pub(crate) tls: ClientTls,
    /// The data directory.
    data: PathBuf,
    /// The fault-injecting disk under the data directory, if any.
    pub(crate) disk: Option<Disk>,
    /// The delay on incoming packets, if any.
    late: Mutex<Option<Delay>>,
    /// The PID of its store when the last fault of its disk or its limits began.
    remembered_store: Mutex<Option<i32>>,
}

impl Member {
    /// A member on the machine's own disk, not started yet.
    pub(crate) fn new(host: Host, slot: Slot, launch: Launch, tls: ClientTls) -> Self {
        let data = host.dir.join("data");
        Self {
            host,
            slot,
            launch: Mutex::new(launch),
            tls,
            data,
            disk: None,
            late: Mutex::default(),
            remembered_store: Mutex::default(),
        }
    }

    /// A separate member with the same host, binary and certificates; its data directory and process are named after `what`.
    pub(crate) fn beside(&self, what: &str) -> Self {
        let mut launch = self.launch.lock().expect("the lock is not poisoned").clone();
        let data = self.host.dir.join(what);
        launch.argv.retain(|word| !word.starts_with("--data-dir=") && !word.starts_with("--initial-cluster="));
        launch.argv.push(format!("--data-dir={}", data.display()));
        let slot = Slot::new(&self.host.dir, what);
        Self { data, ..Self::new(self.host.clone(), slot, launch, self.tls.clone()) }
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.host.name
    }

    /// Where clients reach it.
    pub fn client_url(&self) -> String {
        self.host.store_client_url()
    }

    /// Where the other members reach it.
    pub fn peer_url(&self) -> String {
        self.host.store_peer_url()
    }

    /// Its log file.
    pub fn log(&self) -> &Path {
        self.slot.log()
    }

    /// Starts it, if it does not run.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn start(&self) -> Result<()> {
        let launch = self.launch.lock().expect("the lock is not poisoned").clone();
        self.slot.start(&launch).map(drop)
    }

    /// Stops it gracefully.
    ///
    /// # Errors
    /// It did not exit in time.
    pub fn stop(&self) -> Result<()> {
        self.slot.stop()
    }

    /// Its process, if it runs.
    pub fn pid(&self) -> Option<i32> {
        self.slot.pid()
    }

    /// The process of its store, which in a master is a child.
    fn store_pid(&self) -> Option<i32> {
        self.slot.child("store").or_else(|| self.pid())
    }

    /// The process of its store, for [`Self::surviving_store`] to compare with.
    pub(crate) fn remember_store(&self) -> Option<i32> {
        let pid = self.store_pid();
        *self.remembered_store.lock().expect("the lock is not poisoned") = pid;
        pid
    }

    /// The remembered process if it still runs. A supervisor may have started another one.
    pub(crate) fn surviving_store(&self) -> Option<i32> {
        let remembered = *self.remembered_store.lock().expect("the lock is not poisoned");
        self.store_pid().filter(|pid| Some(*pid) == remembered)
    }

    /// A client of it.
    ///
    /// # Errors
    /// The certificates of its clients cannot be read.
    pub fn client(&self) -> Result<Etcd> {
        Etcd::with_tls(&self.client_url(), &self.tls)
    }

    /// The program that it runs.
    pub fn program(&self) -> PathBuf {
        self.launch.lock().expect("the lock is not poisoned").argv[0].clone().into()
    }

    /// Sets the binary for its next start.
    pub fn runs(&self, program: &Path) {
        self.launch.lock().expect("the lock is not poisoned").argv[0] = program.display().to_string();
    }

    /// Sets an environment variable for its next start; `None` takes that back.
    pub(crate) fn set_variable(&self, name: &str, value: Option<String>) {
        let mut launch = self.launch.lock().expect("the lock is not poisoned");
        launch.env.retain(|(other, _)| other != name);
        launch.env.extend(value.map(|value| (name.to_owned(), value)));
    }

    /// Makes its next start join an existing cluster of these members, itself included.
    pub fn joins(&self, initial_cluster: &str) {
        let mut launch = self.launch.lock().expect("the lock is not poisoned");
        launch
            .argv
            .retain(|word| !word.starts_with("--initial-cluster=") && !word.starts_with("--initial-cluster-state="));
        launch.argv.push(format!("--initial-cluster={initial_cluster}"));
        launch.argv.push("--initial-cluster-state=existing".to_owned());
    }

    /// Deletes its data.
    ///
    /// # Errors
    /// The data cannot be removed.
    pub fn wipe(&self) -> Result<()> {
        let data = self.data();
        if !data.exists() {
            return Ok(());
        }

        for entry in fs::read_dir(&data)? {
            let path = entry?.path();
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.with_context(|| format!("cannot remove {}", path.display()))?;
        }

        if let Some(disk) = &self.disk {
            disk.sync().context("cannot save the empty disk")?;
        }
        Ok(())
    }

    /// Sends it a signal.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.slot.signal(signal)
    }

    /// Kills it and waits for it to exit.
    ///
    /// # Errors
    /// It did not exit in time.
    pub fn kill(&self) -> Result<()> {
        self.slot.kill()
    }

    /// Whether its process runs.
    pub fn is_running(&self) -> bool {
        self.slot.pid().is_some()
    }

    /// The data directory.
    pub fn data(&self) -> PathBuf {
        self.data.clone()
    }

    /// Its fault-injecting disk.
    ///
    /// # Errors
    /// It has none.
    pub fn disk(&self) -> Result<&Disk> {
        self.disk.as_ref().context("the member has no simulated disk")
    }

    /// Kills it and discards its disk's unsynced writes.
    ///
    /// # Errors
    /// It did not exit in time, or the disk cannot be remounted.
    pub fn lose_power(&self, loss: Loss) -> Result<()> {
        self.kill()?;
        self.disk()?.power_loss(loss).with_context(|| format!("power loss of {}", self.name()))
    }

    /// Drops `percent` of the packets from these members.
    ///
    /// # Errors
    /// nft fails.
    pub fn drop_from(&self, hosts: &Hosts, members: &[usize], percent: u32) -> Result<()> {
        let addresses: Vec<String> =
            members.iter().map(|member| hosts.member(*member).host.address.to_string()).collect();
        let chance = if percent < 100 { format!(" numgen random mod 100 < {percent}") } else { String::new() };
        let packets = format!("ip saddr {{ {} }}{chance}", addresses.join(", "));
        packet_filter::drop_packets(&self.host, &[("input", &packets)])
    }

    /// Delays the packets from these members.
    ///
    /// # Errors
    /// The packet queue cannot be set up.
    pub fn hear_late(&self, hosts: &Hosts, members: &[usize], mean: std::time::Duration) -> Result<()> {
        self.delay_from(hosts, members, Latency::Varying(mean))
    }

    pub(crate) fn delay_from(&self, hosts: &Hosts, members: &[usize], latency: Latency) -> Result<()> {
        let namespace = self.host.network_namespace.as_deref().context("members share one network: nothing to slow")?;
        let from = members.iter().map(|member| hosts.member(*member).host.address).collect();
        let delay = Delay::start(namespace, from, latency)?;
        *self.late.lock().expect("the lock is not poisoned") = Some(delay);
        Ok(())
    }

    /// Removes the packet delay.
    pub fn remove_delay(&self) {
        drop(self.late.lock().expect("the lock is not poisoned").take());
    }

    /// Removes the drop rules.
    ///
    /// # Errors
    /// nft fails.
    pub fn hear_all(&self) -> Result<()> {
        packet_filter::let_through(&self.host)
    }
}
