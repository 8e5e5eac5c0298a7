//! The supervisor's loop: starts the children, restarts each alone, and stops them in order.

use std::{
    fs::{File, TryLockError},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use nix::sys::{
    resource::{Resource, getrlimit, setrlimit},
    signal::Signal,
};
use tokio_util::sync::CancellationToken;
use xebec_machine::process::wait_for;

use super::{
    Flags,
    child::{Assignment, Child},
    memory,
    process::Process,
    report::{self, Reporter},
    restarts::{Decision, Exit, Restarts},
    systemd::Systemd,
};

/// Also bounds how long the control loops can allocate beyond their limit.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two notifications of the watchdog, and two updates of the metrics.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Polls without a child's heartbeat after which it is killed: 80 s, as kubeadm's liveness probes allow. Counted in polls, so that
/// time in which the whole master did not run is not held against it.
const SILENT_POLLS_MAX: u32 = 320;
/// Time for the children of a killed supervisor to exit.
const PREVIOUS_CHILDREN_WAIT: Duration = Duration::from_secs(10);
/// Clients stop before their servers, or their requests in flight would fail. The time is that between SIGTERM and SIGKILL. The API
/// server gets its `--shutdown-delay-duration` in addition.
const STOP_ORDER: [(Child, Duration); 3] = [
    (Child::ControlLoops, Duration::from_secs(3)),
    (Child::Apiserver, Duration::from_secs(10)),
    (Child::Store, Duration::from_secs(40)),
];
/// Time for a killed child to exit.
const KILL_WAIT: Duration = Duration::from_secs(5);

/// What all children are started with.
struct Settings {
    assignment: Assignment,
    systemd: Systemd,
    loops_memory_bytes_max: u64,
}

struct Supervised {
    child: Child,
    state: State,
    restarts: Restarts,
}

enum State {
    StartsAt(Instant),
    Running(Process),
}

/// Blocks until `stop` is cancelled, or a child cannot start.
pub(super) fn run(master: Flags, shutdown_delay: Duration, stop: &CancellationToken) -> Result<()> {
    wait_for_previous_children(&master.data_dir)?;
    raise_open_files_limit();

    let reporter = Reporter::start(master.data_dir.clone())?;
    let loops_memory_bytes_max = match master.control_loops_memory_limit_mib {
        Some(mib) => u64::from(mib) << 20,
        None => memory::default_limit_bytes()?,
    };
    let assignment = Assignment { supervisor_pid: std::process::id(), master };
    let settings = Settings { assignment, systemd: Systemd::from_environment()?, loops_memory_bytes_max };

    let mut children = Child::ALL.map(Supervised::new);
    let result = supervise(&mut children, &settings, reporter, stop);
    let shutdown_delay = if result.is_ok() { shutdown_delay } else { Duration::ZERO };
    result.and(stop_in_order(&mut children, shutdown_delay, &settings.systemd))
}

fn supervise(
    children: &mut [Supervised],
    settings: &Settings,
    mut reporter: Reporter,
    stop: &CancellationToken,
) -> Result<()> {
    let mut next_report = Instant::now();
    while !stop.is_cancelled() {
        for supervised in children.iter_mut() {
            supervised.poll(settings)?;
        }

        if Instant::now() >= next_report {
            next_report = Instant::now() + REPORT_INTERVAL;
            settings.systemd.notify();
            reporter.publish(children.iter().filter_map(|supervised| supervised.restarts.report()).collect());
            for supervised in children.iter_mut() {
                if let State::Running(process) = &mut supervised.state {
                    process.relay_metrics(report::metrics_served_by(supervised.child));
                }
            }
        }

        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

impl Supervised {
    fn new(child: Child) -> Self {
        Self { child, state: State::StartsAt(Instant::now()), restarts: Restarts::new(child) }
    }

    fn poll(&mut self, settings: &Settings) -> Result<()> {
        match &mut self.state {
            State::StartsAt(due) if Instant::now() < *due => {}
            State::StartsAt(_) => match Process::spawn(self.child, &settings.assignment, &settings.systemd) {
                Ok(process) => self.state = State::Running(process),
                Err(error) => return self.exited(&Exit::NotSpawned(error.kind())),
            },
            State::Running(process) => {
                self.restarts.running_for(process.uptime());
                if let Some(exit) = process.exit()? {
                    return self.exited(&exit);
                }
                process.kill_if_silent_for(SILENT_POLLS_MAX)?;
                if self.child == Child::ControlLoops {
                    process.kill_if_larger_than(settings.loops_memory_bytes_max)?;
                }
            }
        }
        Ok(())
    }

    fn exited(&mut self, exit: &Exit) -> Result<()> {
        let child = self.child.name();
        match self.restarts.exited(exit.clone()) {
            Decision::StopMaster => bail!("{child} cannot start ({exit}); the log has its error"),
            Decision::RestartAfter(pause) => {
                tracing::error!(child, %exit, ?pause, "child process exited; restarting it");
                report::RESTARTS.inc(&[("child", child)]);
                self.state = State::StartsAt(Instant::now() + pause);
                Ok(())
            }
        }
    }
}

fn stop_in_order(children: &mut [Supervised], shutdown_delay: Duration, systemd: &Systemd) -> Result<()> {
    for (child, grace) in STOP_ORDER {
        let state = children.iter_mut().find(|supervised| supervised.child == child).map(|found| &mut found.state);
        let Some(State::Running(process)) = state else { continue };
        let grace = if child == Child::Apiserver { grace + shutdown_delay } else { grace };
        let child = child.name();

        process.signal(Signal::SIGTERM)?;
        // A paused process would not handle it.
        process.signal(Signal::SIGCONT)?;

        // When the master restarts itself, systemd's watchdog keeps running.
        let exit = || {
            systemd.notify();
            Ok(process.exit()?)
        };
        if wait_for(grace, child, exit).is_err() {
            tracing::warn!(child, ?grace, "child process did not stop in time; killing it");
            process.signal(Signal::SIGKILL)?;
            wait_for(KILL_WAIT, &format!("{child} to exit"), || Ok(process.exit()?))?;
        }
    }
    Ok(())
}

/// Children outlive a killed supervisor by a moment, and still hold their ports. Each has a shared lock on the directory.
fn wait_for_previous_children(data_dir: &Path) -> Result<()> {
    let dir = File::open(data_dir).with_context(|| format!("failed to open {}", data_dir.display()))?;
    let condition = format!("the other master that uses {} to exit", data_dir.display());
    wait_for(PREVIOUS_CHILDREN_WAIT, &condition, || match dir.try_lock() {
        Err(TryLockError::WouldBlock) => Ok(None),
        // Not every file system can lock a directory, and the store has a lock of its own.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(())),
    })
}

/// The usual soft limit of 1,024 is too low for the API server's connections.
fn raise_open_files_limit() {
    let raised =
        getrlimit(Resource::RLIMIT_NOFILE).and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "failed to raise the limit of open files");
    }
}
