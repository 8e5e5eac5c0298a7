//! The three hosts of a run, and what is watched on them throughout.

use std::{
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use nix::sched::{CloneFlags, unshare};
use tokio_util::sync::CancellationToken;
use xebec_api::Release;
use xebec_chaos_disk::{Disk, Names};
use xebec_machine::process;

use super::{
    client::Client,
    host::{self, BRIDGE, Host, Running, VIRTUAL_IP},
    ledger::Ledger,
};
use crate::run::{DiskNames, Flags};

/// Time for a command, or for the cluster to heal. It is reached only if something is broken.
pub const STEP_MAX: Duration = Duration::from_secs(300);
/// Time for a cluster that has its quorum to serve a request.
pub const SERVE_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Time for which two clusters may both hold the virtual IP after a partition between them has healed.
const CONFLICT_MAX: Duration = Duration::from_secs(20);

pub struct Cluster {
    pub hosts: [Host; 3],
    /// The backup directory, which all masters share.
    pub backups: Disk,
    /// The binary that an upgrade installs.
    pub package: PathBuf,
    pub client: Client,
    pub stop: CancellationToken,
    ledger: Mutex<Ledger>,
}

/// A command that has ended.
pub struct Ended {
    pub is_success: bool,
    pub output: String,
}

pub fn words(command: &str) -> Vec<String> {
    command.split(' ').map(String::from).collect()
}

impl Cluster {
    /// Moves the calling thread into a new network namespace, which has only the hosts' bridge.
    pub fn create(flags: &Flags, folder: &Path, scratch: &Path, stop: CancellationToken) -> Result<Self> {
        unshare(CloneFlags::CLONE_NEWNET).context("failed to create a network namespace")?;
        // With a MAC of its own, which would otherwise change with its ports.
        host::ip(&format!("link add {BRIDGE} up address 02:00:00:00:00:01 type bridge"))?;
        host::ip(&format!("address add 10.77.0.1/24 dev {BRIDGE}"))?;
        xebec_chaos_clock::install(&scratch.join("clock.so"))?;

        let names = if flags.disk == DiskNames::Journal { Names::Journal } else { Names::Strict };
        let binary = flags.program()?;
        let host = |number: u8| {
            let mut host = Host::create(format!("m{number}"), number, folder, scratch, names)?;
            // Either binary may be the earlier release.
            host.initial_version = flags.upgrade_to.is_some().then_some(Release::OLDEST);
            host.install_package(&binary)?;
            anyhow::Ok(host)
        };
        Ok(Self {
            hosts: [host(1)?, host(2)?, host(3)?],
            backups: Disk::mount(&scratch.join("backups"), &scratch.join("backups.disk"), names)?,
            package: flags.upgrade_to.clone().unwrap_or(binary),
            client: Client::new()?,
            stop,
            ledger: Mutex::default(),
        })
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The hosts that the operator counts as the cluster's.
    pub fn members(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| !host.is_left_out())
    }

    /// Returns the first success of `attempt`, or its last error once `limit` has passed.
    pub fn retry<T>(&self, limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            match attempt() {
                Err(_) if started.elapsed() < limit && !self.stop.is_cancelled() => thread::sleep(RETRY_PAUSE),
                result => return result,
            }
        }
    }

    pub fn wait(&self, running: &mut Running, limit: Duration) -> Result<Ended> {
        let is_success = process::wait_for(limit, "a command to end", || {
            ensure!(!self.stop.is_cancelled(), "interrupted");
            running.outcome()
        })?;
        Ok(Ended { is_success, output: running.output()? })
    }

    pub fn run(&self, host: &Host, command: &[String]) -> Result<Ended> {
        self.wait(&mut host.spawn(command)?, STEP_MAX)
    }

    /// The output of a command that must succeed. It is repeated, as by an operator, since an election may get in its way.
    pub fn require(&self, host: &Host, command: &[String]) -> Result<String> {
        self.retry(SERVE_MAX, || {
            let Ended { is_success, output } = self.run(host, command)?;
            // The earlier attempt of a removal has taken effect after all.
            ensure!(
                is_success || output.contains("there is no master"),
                "`xebec {}` failed on {}: {output}",
                command[0],
                host.name
            );
            Ok(output)
        })
    }

    /// The command with which `host` joins, with a token from `master`.
    pub fn join_command(&self, host: &Host, master: &Host) -> Result<Vec<String>> {
        let printed = self.require(master, &words("token create --role master"))?;
        let command =
            printed.lines().find_map(|line| line.strip_prefix("xebec ")).context("no join command was printed")?;
        Ok(words(&format!("{command} --name {} --address {}", host.name, host.address)))
    }

    /// Succeeds if a client of the virtual IP can write.
    pub fn check_serving(&self) -> Result<()> {
        let mut result = Ok(());
        // A host with a wrong clock may have a certificate that the others reject.
        for host in self.members() {
            result = self.client.write(host, VIRTUAL_IP).map(drop);
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Checks that a master has every acknowledged write, and that all its Secrets decrypt.
    pub fn check_writes(&self, host: &Host) -> Result<()> {
        let ledger = self.ledger().clone();
        let found = self
            .retry(SERVE_MAX, || self.client.read_all(host))
            .with_context(|| format!("{} cannot read its Secrets", host.name))?;
        ledger.check_present(&host.name, &found)
    }

    /// Waits until a write that begins after this call is acknowledged.
    pub fn wait_for_write(&self) -> Result<()> {
        let wanted = self.ledger().count() + 2;
        self.retry(SERVE_MAX, || (self.ledger().count() >= wanted).then_some(()).context("no write is acknowledged"))
    }

    pub fn holders(&self) -> Result<Vec<&str>> {
        let mut holders = Vec::new();
        for host in &self.hosts {
            if host.holds_virtual_ip()? {
                holders.push(host.name.as_str());
            }
        }
        Ok(holders)
    }

    /// Writes to the masters in turn until the run stops.
    pub fn keep_writing(&self, pause: Duration) -> Result<()> {
        let client = Client::new()?;
        for host in self.hosts.iter().cycle().take_while(|_| !self.stop.is_cancelled()) {
            if !host.is_left_out()
                && let Ok((name, revision)) = client.write(host, host.address)
            {
                self.ledger().record(name, revision);
            }
            thread::sleep(pause);
        }
        Ok(())
    }

    /// Fails if more than one host keeps the virtual IP before the run stops.
    pub fn watch_holders(&self) -> Result<()> {
        let mut last_unique = Instant::now();
        while !self.stop.is_cancelled() {
            let holders = self.holders()?;
            if holders.len() <= 1 {
                last_unique = Instant::now();
            } else if last_unique.elapsed() > CONFLICT_MAX {
                bail!("{} have all held the virtual IP for {CONFLICT_MAX:?}", holders.join(", "));
            }
            thread::sleep(RETRY_PAUSE);
        }
        Ok(())
    }
}
