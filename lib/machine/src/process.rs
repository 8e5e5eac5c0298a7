//! Daemon processes that outlive the command that started them. They are identified by PID and start time, so that a reused
//! PID is never mistaken for one of them.

use std::{
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use nix::{
    errno::Errno,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde::{Deserialize, Serialize};

/// Polling interval of [`wait_for`].
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time between SIGTERM and SIGKILL.
const TERMINATION_GRACE: Duration = Duration::from_secs(10);
/// Time for a killed process to exit. System calls in flight finish first, and an fsync on a busy disk can take more than
/// ten seconds.
const KILLED_MAX: Duration = Duration::from_secs(60);

/// A command to start on a host.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// The network namespace to enter, if any.
    pub network_namespace: Option<String>,
    /// Extra environment.
    pub env: Vec<(String, String)>,
}

/// The PID file and log file of one daemon process.
#[derive(Clone, Debug)]
pub struct Slot {
    record: PathBuf,
    log: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Record {
    pid: i32,
    start_ticks: u64,
}

impl Slot {
    /// The process called `name` under `dir`.
    pub fn new(dir: &Path, name: &str) -> Self {
        Self { record: dir.join(format!("{name}.pid")), log: dir.join(format!("{name}.log")) }
    }

    /// The log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// The pid, if the process runs.
    pub fn pid(&self) -> Option<i32> {
        let record = self.record()?;
        (start_ticks(record.pid) == Some(record.start_ticks)).then_some(record.pid)
    }

    fn record(&self) -> Option<Record> {
        serde_json::from_str(&fs::read_to_string(&self.record).ok()?).ok()
    }

    /// The pid of the process's running child that has this word on its command line, such as a master's `store`.
    pub fn child(&self, word: &str) -> Option<i32> {
        children(self.pid()?).into_iter().find(|child| {
            let line = fs::read_to_string(format!("/proc/{child}/cmdline")).unwrap_or_default();
            line.split('\0').any(|argument| argument == word)
        })
    }

    /// Starts the process unless it is running; returns whether it was started.
    ///
    /// # Errors
    /// The command cannot be started, or its PID file cannot be written.
    pub fn start(&self, launch: &Launch) -> Result<bool> {
        if self.pid().is_some() {
            return Ok(false);
        }

        let output = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)
            .with_context(|| format!("cannot write {}", self.log.display()))?;

        // setsid and nsenter both exec in place, so the child's pid is the program's. `ip netns exec` would also enter a mount
        // namespace, from which no mount propagates.
        let mut command = Command::new("setsid");
        if let Some(namespace) = &launch.network_namespace {
            command.arg("nsenter").arg(format!("--net=/run/netns/{namespace}"));
        }
        let mut child = command
            .args(&launch.argv)
            .envs(launch.env.iter().cloned())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("cannot start {}", launch.argv.join(" ")))?;

        if let Err(error) = self.write_record(child.id(), &launch.argv[0]) {
            // Without a PID file, nothing could stop the process later.
            child.kill()?;
            child.wait()?;
            return Err(error);
        }

        // Reaped, or every process that a long chaos run kills would stay a zombie until the run ends.
        std::thread::Builder::new().name("reaper".to_owned()).spawn(move || child.wait())?;
        Ok(true)
    }

    fn write_record(&self, pid: u32, program: &str) -> Result<()> {
        let pid = i32::try_from(pid)?;
        let start_ticks = start_ticks(pid).with_context(|| format!("{program} exited immediately"))?;
        fs::write(&self.record, serde_json::to_vec(&Record { pid, start_ticks })?)
            .with_context(|| format!("cannot write {}", self.record.display()))
    }

    /// Checks that the process is running.
    ///
    /// # Errors
    /// It has exited; the error holds the end of its log.
    pub fn ensure_running(&self) -> Result<()> {
        if self.pid().is_some() {
            return Ok(());
        }
        bail!("the process exited; the end of {}:\n{}", self.log.display(), last_lines(&self.log, 15))
    }

    /// Sends a signal; nothing happens if the process does not run. Signals that it cannot handle and pass on go to its whole
    /// process group, which has a master's children.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        match self.pid() {
            Some(pid) if matches!(signal, Signal::SIGKILL | Signal::SIGSTOP | Signal::SIGCONT) => {
                // A process that has just been started may not lead its group yet.
                send(-pid, signal).and_then(|()| send(pid, signal))
            }
            Some(pid) => send(pid, signal),
            None => Ok(()),
        }
    }

    /// Sends SIGKILL and waits for the process and the rest of its group to exit.
    ///
    /// # Errors
    /// It did not exit in time.
    pub fn kill(&self) -> Result<()> {
        self.signal(Signal::SIGKILL)?;
        self.wait_gone(KILLED_MAX)?;

        let Some(Record { pid, .. }) = self.record() else { return Ok(()) };
        wait_for(KILLED_MAX, &format!("the children of {pid} to exit"), || {
            let group = processes_with(GROUP_FIELD, pid);
            // With a live leader it is the group of a later process that has the same PID.
            Ok((group.is_empty() || group.contains(&pid)).then_some(()))
        })
    }

    /// Sends SIGTERM, and SIGKILL after a grace period.
    ///
    /// # Errors
    /// The process did not exit in time.
    pub fn stop(&self) -> Result<()> {
        self.signal(Signal::SIGTERM)?;
        if self.wait_gone(TERMINATION_GRACE).is_err() {
            self.kill()?;
        }
        match fs::remove_file(&self.record) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn wait_gone(&self, limit: Duration) -> Result<()> {
        wait_for(limit, &format!("{} to end", self.record.display()), || Ok(self.pid().is_none().then_some(())))
    }
}

/// Sends a signal to a pid; a process that is gone already is no error.
///
/// # Errors
/// The signal may not be sent.
pub fn send(pid: i32, signal: Signal) -> Result<()> {
    match kill(Pid::from_raw(pid), signal) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot send {signal} to {pid}")),
    }
}

/// Polls `probe` until it returns a value.
///
/// # Errors
/// The limit is reached, or the probe fails.
pub fn wait_for<T>(limit: Duration, what: &str, mut probe: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(answer) = probe()? {
            return Ok(answer);
        }
        if Instant::now() >= deadline {
            bail!("timed out after {} s waiting for {what}", limit.as_secs());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The last lines of a text file.
pub fn last_lines(path: &Path, count: usize) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// Fields of `/proc/pid/stat`, counted from the one after the command name.
const PARENT_FIELD: usize = 1;
const GROUP_FIELD: usize = 2;

/// The running children of a process.
pub fn children(pid: i32) -> Vec<i32> {
    processes_with(PARENT_FIELD, pid)
}

fn processes_with(field: usize, value: i32) -> Vec<i32> {
    let matching = |entry: fs::DirEntry| {
        let pid: i32 = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let found: i32 = stat.rsplit_once(')')?.1.split_whitespace().nth(field)?.parse().ok()?;
        (found == value && ticks_in(&stat).is_some()).then_some(pid)
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(matching).collect()
}

/// When a process started, in clock ticks since boot; a zombie does not count.
fn start_ticks(pid: i32) -> Option<u64> {
    ticks_in(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// From `/proc/pid/stat` (`proc(5)`): field 3 is the state, 20 the number of threads, 22 the start.
fn ticks_in(stat: &str) -> Option<u64> {
    // The command name may hold spaces and parentheses: fields are counted from behind the last one.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let threads: u32 = fields.get(17)?.parse().ok()?;
    // While other threads end, files are still open and locked, though the first thread is a zombie already.
    let is_over = fields[0] == "Z" && threads <= 1;
    if is_over { None } else { fields.get(19)?.parse().ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_gone_when_its_last_thread_is() {
        let stat = |state: &str, threads: u32| {
            format!("7 (a b) c) {state} 1 7 7 0 -1 4 0 0 0 0 0 0 0 0 20 0 {threads} 0 4711 0 0")
        };
        assert_eq!(ticks_in(&stat("S", 3)), Some(4711));
        assert_eq!(ticks_in(&stat("Z", 3)), Some(4711));
        assert_eq!(ticks_in(&stat("Z", 1)), None);
    }
}
