//! One run of a child, as its supervisor sees it.

use std::{
    env, io,
    os::{
        fd::OwnedFd,
        unix::{net::UnixDatagram, process::CommandExt as _},
    },
    process::{self, Command},
    time::{Duration, Instant},
};

use anyhow::Result;
use nix::sys::signal::Signal;

use super::{
    child::{Assignment, Child},
    memory,
    restarts::Exit,
    systemd::Systemd,
};
use crate::log;

/// The binary's jemalloc options suit the store. The other children would fault their pages in again for each batch of requests,
/// and their futures would miss the thread caches. Huge pages save them a tenth of their CPU time in a virtual machine.
const BATCH_ALLOCATOR_OPTIONS: &str = "dirty_decay_ms:5000,tcache_max:32768,thp:always,metadata_thp:always";
/// Also after a package upgrade has replaced the file, so that a master's processes are always of one version.
const THIS_PROGRAM: &str = "/proc/self/exe";

pub(super) struct Process {
    process: process::Child,
    /// The other end is its standard input. Never blocks, since the child may be paused.
    socket: UnixDatagram,
    started: Instant,
    relayed_metrics: String,
    killed_for: Option<Exit>,
}

impl Process {
    pub(super) fn spawn(child: Child, assignment: &Assignment, systemd: &Systemd) -> io::Result<Self> {
        let (socket, input) = UnixDatagram::pair()?;
        socket.set_nonblocking(true)?;
        socket.send(&serde_json::to_vec(assignment)?)?;

        let mut command = Command::new(THIS_PROGRAM);
        command.arg0(env::args_os().next().unwrap_or_else(|| "xebec".into()));
        command.args(["master-child", child.name()]).arg(std::path::absolute(&assignment.master.data_dir)?);
        command.args(log::is_json().then_some("--json-log"));
        command.args(child.is_verbose(&assignment.master).then_some("--debug-log"));
        systemd.set_environment(&mut command);
        if !matches!(child, Child::Store) && env::var_os("MALLOC_CONF").is_none() {
            command.env("MALLOC_CONF", BATCH_ALLOCATOR_OPTIONS);
        }

        let process = command.stdin(OwnedFd::from(input)).spawn()?;
        tracing::info!(child = child.name(), pid = process.id(), "started a child process");
        Ok(Self { process, socket, started: Instant::now(), relayed_metrics: String::new(), killed_for: None })
    }

    pub(super) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// `None` while it runs.
    pub(super) fn exit(&mut self) -> io::Result<Option<Exit>> {
        Ok(self.process.try_wait()?.map(|status| self.killed_for.clone().unwrap_or(Exit::Status(status))))
    }

    pub(super) fn kill_if_larger_than(&mut self, limit_bytes: u64) -> Result<()> {
        if memory::used_bytes(self.process.id()).is_some_and(|used| used > limit_bytes) {
            self.killed_for = Some(Exit::MemoryLimit { limit_bytes });
            self.signal(Signal::SIGKILL)?;
        }
        Ok(())
    }

    /// Does nothing after the exit, when the PID may be another process's.
    pub(super) fn signal(&mut self, signal: Signal) -> Result<()> {
        match self.exit()? {
            None => xebec_machine::process::send(self.process.id().cast_signed(), signal),
            Some(_) => Ok(()),
        }
    }

    /// Sends metrics for the child to serve. If its socket is full, the next call tries again.
    pub(super) fn relay_metrics(&mut self, metrics: String) {
        if metrics != self.relayed_metrics && self.socket.send(metrics.as_bytes()).is_ok() {
            self.relayed_metrics = metrics;
        }
    }
}
