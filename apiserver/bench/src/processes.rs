//! The processes under test, and what they use.

use std::{
    ffi::OsStr,
    fs::OpenOptions,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use xebec_machine::usage;

/// Time a process may take to exit after SIGTERM.
const STOP_GRACE: Duration = Duration::from_secs(30);

/// A process that is killed when this is dropped.
pub struct Process {
    child: Child,
    pub log: PathBuf,
}

impl Process {
    /// Starts `command`, with its output in `dir/name.log`.
    pub fn start(dir: &Path, name: &str, command: &mut Command) -> Result<Self> {
        let log = dir.join(format!("{name}.log"));
        let output = OpenOptions::new().create(true).append(true).open(&log)?;

        let child = command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn();
        Ok(Self { child: child.with_context(|| format!("failed to start {name}"))?, log })
    }

    pub fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    /// Lets the process exit by itself, which is when an instrumented build writes its PGO profile.
    pub async fn stop(mut self) -> Result<()> {
        kill(Pid::from_raw(self.pid()), Signal::SIGTERM)?;

        let started = Instant::now();
        while self.child.try_wait()?.is_none() && started.elapsed() < STOP_GRACE {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    pub fn resident_mib(&self) -> Result<f64> {
        usage::resident_mib_with_children(self.pid()).with_context(|| format!("see {}", self.log.display()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("failed to kill process {}: {error}", self.child.id());
        }
    }
}

/// A command with `--flag=value` arguments.
pub fn command(program: impl AsRef<OsStr>, subcommand: Option<&str>, flags: &[(&str, &str)]) -> Command {
    let mut command = Command::new(program);
    command.args(subcommand).args(flags.iter().map(|(flag, value)| format!("--{flag}={value}")));
    command
}

pub fn cpu_time(processes: &[Process]) -> Result<Duration> {
    processes.iter().map(|process| usage::cpu_time_with_children(process.pid())).sum()
}

/// Waits until the processes use at most a tenth of a core, or for `limit`.
pub async fn settle(processes: &[Process], limit: Duration) -> Result<()> {
    const STEP: Duration = Duration::from_millis(200);
    for _ in 0..limit.as_millis() / STEP.as_millis() {
        let before = cpu_time(processes)?;
        tokio::time::sleep(STEP).await;
        if cpu_time(processes)? - before <= STEP / 10 {
            break;
        }
    }
    Ok(())
}
