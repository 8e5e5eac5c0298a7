//! `xebec master-child`: what runs in each child process of a master.
//!
//! Standard input is a datagram socket. The supervisor sends the [`Assignment`] on it, and after that its own metrics.
//! The child sends heartbeats.

use std::{
    env, fs, io,
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::net::UnixDatagram,
    },
    path::PathBuf,
    process, thread,
    time::Duration,
};

use anyhow::{Context as _, Error, Result, ensure};
use clap::{Args, ValueEnum};
use nix::sys::{
    prctl,
    signal::Signal,
    socket::{MsgFlags, send},
};
use serde::{Deserialize, Serialize};
use tokio::{net::TcpStream, task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    components::{self, ControlLoops},
    memory,
};
use crate::shared_flags;

/// The exit code of a child whose flags, files or ports are unusable: `EX_CONFIG` of sysexits.h.
pub(super) const CANNOT_START: i32 = 78;
/// More than a socket's default buffer lets the supervisor send.
const DATAGRAM_BYTES_MAX: usize = 256 * 1024;
/// Heartbeats come from the runtime that does the child's work, so a child that is stopped or deadlocked sends none.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How long the control loops wait for the API server's port, and the pause between two tries.
const PORT_WAIT: Duration = Duration::from_secs(5);
const PORT_POLL: Duration = Duration::from_millis(20);

/// One of a master's child processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Child {
    Store,
    Apiserver,
    /// The scheduler, the controllers and the cloud controller manager.
    ControlLoops,
}

impl Child {
    pub(super) const ALL: [Self; 3] = [Self::Store, Self::Apiserver, Self::ControlLoops];

    /// Whether `--v` of one of its components asks for debug lines.
    pub(super) fn is_verbose(self, master: &super::Flags) -> bool {
        match self {
            Self::Store => false,
            Self::Apiserver => shared_flags::Apiserver::is_verbose(&master.apiserver_arg),
            Self::ControlLoops => {
                shared_flags::Scheduler::is_verbose(&master.scheduler_arg)
                    || shared_flags::Controllers::is_verbose(&master.controllers_arg)
                    || shared_flags::CloudController::is_verbose(&master.cloud_controller_arg)
            }
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Apiserver => "apiserver",
            Self::ControlLoops => "control-loops",
        }
    }
}

/// Flags of `xebec master-child`.
#[derive(Args)]
pub struct Flags {
    /// What to run
    #[arg(value_enum)]
    child: Child,
    /// The master's data directory
    data_dir: PathBuf,
    /// Write the log as JSON lines
    #[arg(long)]
    pub json_log: bool,
    /// Also write debug lines
    #[arg(long)]
    pub debug_log: bool,
}

/// The master's flags as they were at its start, so that a restarted child does not meet an edited configuration file. They
/// are not on the command line, which every user can read.
#[derive(Serialize, Deserialize)]
pub(super) struct Assignment {
    pub(super) supervisor_pid: u32,
    pub(super) master: super::Flags,
}

/// Runs the child's components until `stop`.
pub async fn run(flags: Flags, stop: CancellationToken) -> Result<()> {
    let Err(error) = run_components(&flags, stop).await else { return Ok(()) };

    let name = flags.child.name();
    let causes = xebec_client::error_text::with_causes(error.as_ref());
    xebec_machine::text::print_error_line(&format!("xebec: {name} failed: {causes}"));
    process::exit(if failed_while_running(&error) { 1 } else { CANNOT_START })
}

/// Every other error that a component returns is about its start.
fn failed_while_running(error: &Error) -> bool {
    let has_panicked = error.is::<tokio::task::JoinError>();
    has_panicked || matches!(error.downcast_ref(), Some(xebec_store::Error::Stopped(_) | xebec_store::Error::Stuck(_)))
}

async fn run_components(flags: &Flags, stop: CancellationToken) -> Result<()> {
    let master = attach_to_supervisor().context("this command is run by `xebec master`")?;
    memory::set_oom_score(flags.child);

    // The next supervisor waits for this lock, and with it for this process's ports.
    let data_dir = fs::File::open(&flags.data_dir).context("failed to open the data directory")?;
    if let Err(error) = data_dir.try_lock_shared() {
        tracing::debug!(%error, "failed to lock the data directory");
    }

    // Each child reads only its own files, so that one component's missing file does not keep another from restarting.
    let store = components::store(&master, env::vars_os())?;
    match flags.child {
        Child::Store => {
            components::check_data_dir(&master, &store)?;
            Ok(xebec_store::run(store, stop).await?)
        }
        Child::Apiserver => Ok(xebec_apiserver::run(components::apiserver(&master, &store)?, stop).await?),
        Child::ControlLoops => {
            let apiserver = components::apiserver(&master, &store)?;
            let loops = ControlLoops::configure(&master, &apiserver)?;
            stop.run_until_cancelled(wait_for_port(&apiserver)).await;
            run_control_loops(loops, stop).await
        }
    }
}

/// Makes this process die with the supervisor, and returns the master's flags.
fn attach_to_supervisor() -> Result<super::Flags> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    // It was started as /proc/self/exe, and `ps` would call it "exe".
    prctl::set_name(c"xebec")?;

    let socket = UnixDatagram::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
    let length = socket.recv(&mut datagram)?;
    let assignment: Assignment = serde_json::from_slice(&datagram[..length])?;
    // It may have died before the signal was set.
    ensure!(std::os::unix::process::parent_id() == assignment.supervisor_pid, "the supervisor has exited");

    tokio::spawn(send_heartbeats(socket.try_clone()?));
    thread::Builder::new().name("metrics-relay".to_owned()).spawn(move || {
        while let Ok(length) = socket.recv(&mut datagram) {
            xebec_metrics::set_relayed(String::from_utf8_lossy(&datagram[..length]).into_owned());
        }
    })?;
    Ok(assignment.master)
}

async fn send_heartbeats(socket: UnixDatagram) {
    loop {
        // Without waiting: the queue is full while the supervisor is stopped.
        if let Err(error) = send(socket.as_raw_fd(), &[0], MsgFlags::MSG_DONTWAIT) {
            tracing::debug!(%error, "failed to send a heartbeat to the supervisor");
        }
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

async fn run_control_loops(components: ControlLoops, stop: CancellationToken) -> Result<()> {
    let caches = xebec_client::SharedCaches::default();
    let mut loops = JoinSet::new();
    let scheduler = xebec_scheduler::run(components.scheduler, caches.clone(), stop.clone());
    loops.spawn(async { scheduler.await.context("scheduler") });
    let controllers = xebec_controllers::run(components.controllers, caches.clone(), stop.clone());
    loops.spawn(async { controllers.await.context("controllers") });
    if let Some(flags) = components.cloud_controller {
        let cloud_controller = xebec_controllers::cloud_manager::run(flags, stop.clone());
        loops.spawn(async { cloud_controller.await.context("cloud-controller") });
    }

    // When one returns, all stop, and the supervisor starts all again.
    while let Some(ended) = loops.join_next().await {
        ended??;
        stop.cancel();
    }
    Ok(())
}

/// Spares the log a refused connection of every informer while the API server starts.
async fn wait_for_port(apiserver: &xebec_apiserver::Flags) {
    let deadline = Instant::now() + PORT_WAIT;
    while TcpStream::connect((apiserver.bind_address, apiserver.secure_port)).await.is_err()
        && Instant::now() < deadline
    {
        tokio::time::sleep(PORT_POLL).await;
    }
}
