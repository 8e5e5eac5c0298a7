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
    restarts::Exit,
    systemd::Systemd,
};
use crate::log;

/// With the binary's own jemalloc options, a child would fault its pages in again for each batch of requests, and its buffers
/// would miss the thread caches.
const ALLOCATOR_OPTIONS: &str = "dirty_decay_ms:5000,tcache_max:32768";
/// Huge pages save a tenth of the CPU time in a virtual machine. The store would pay for that with too much memory.
const HUGE_PAGE_OPTIONS: &str = ",thp:always,metadata_thp:always";
/// Also after a package upgrade has replaced the file, so that a master's processes are always of one version.
const THIS_PROGRAM: &str = "/proc/self/exe";

pub(super) struct Process {
    process: process::Child,
    /// The other end is its standard input. Never blocks, since the child may be paused.
    socket: UnixDatagram,
    started: Instant,
    relayed_metrics: String,
    /// Calls of [`Self::kill_if_silent_for`] since its last heartbeat.
    silent_polls: u32,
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
        if env::var_os("MALLOC_CONF").is_none() {
            let huge_pages = if child == Child::Store { "" } else { HUGE_PAGE_OPTIONS };
            command.env("MALLOC_CONF", [ALLOCATOR_OPTIONS, huge_pages].concat());
        }

        let process = command.stdin(OwnedFd::from(input)).spawn()?;
        tracing::info!(child = child.name(), pid = process.id(), "started a child process");
        Ok(Self::new(process, socket))
    }

    fn new(process: process::Child, socket: UnixDatagram) -> Self {
        let started = Instant::now();
        Self { process, socket, started, relayed_metrics: String::new(), silent_polls: 0, killed_for: None }
    }

    pub(super) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// `None` while it runs.
    pub(super) fn exit(&mut self) -> io::Result<Option<Exit>> {
        Ok(self.process.try_wait()?.map(|status| self.killed_for.clone().unwrap_or(Exit::Status(status))))
    }

    pub(super) fn kill_if_larger_than(&mut self, limit_bytes: u64) -> Result<()> {
        if xebec_machine::memory::used_bytes(self.process.id()).is_some_and(|used| used > limit_bytes) {
            self.killed_for = Some(Exit::MemoryLimit { limit_bytes });
            self.signal(Signal::SIGKILL)?;
        }
        Ok(())
    }

    /// Kills a child that has sent no heartbeat during the last `polls_max` calls.
    pub(super) fn kill_if_silent_for(&mut self, polls_max: u32) -> Result<()> {
        let has_spoken = self.socket.recv(&mut [0]).is_ok();
        self.silent_polls = if has_spoken { 0 } else { self.silent_polls.saturating_add(1) };

        if self.silent_polls >= polls_max {
            self.killed_for = Some(Exit::NoProgress);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_is_killed_once_its_heartbeats_stop() {
        let (socket, childs_end) = UnixDatagram::pair().unwrap();
        socket.set_nonblocking(true).unwrap();
        let mut process = Process::new(Command::new("cat").stdin(process::Stdio::piped()).spawn().unwrap(), socket);

        for _ in 0..3 {
            childs_end.send(&[0]).unwrap();
            (0..3).for_each(|_| process.kill_if_silent_for(3).unwrap());
        }
        assert!(process.exit().unwrap().is_none());

        process.kill_if_silent_for(3).unwrap();
        let exit = xebec_machine::process::wait_for(Duration::from_secs(60), "the exit", || Ok(process.exit()?));
        assert!(matches!(exit.unwrap(), Exit::NoProgress));
    }
}
