//! Graceful node shutdown: a delay lock at systemd-logind holds a shutdown back until the pods have stopped.

use std::{fs, io, path::PathBuf, process::Stdio, sync::Arc, time::Duration};

use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, ChildStdin, Command},
};
use xebec_machine::files::write_atomically;

use crate::{kubelet::Kubelet, process};

/// Pause before logind is asked again after a failure.
const RETRY: Duration = Duration::from_secs(60);
/// Time for logind to reload its configuration.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);
/// The drop-in that raises logind's limit on delay locks, 5 s by default. The last name wins, and unattended-upgrades has one too.
const LOGIND_DROP_IN: &str = "/etc/systemd/logind.conf.d/zz-xebec.conf";
/// The signal that logind sends before a shutdown, and when that is cancelled.
const SIGNAL: &str = "type='signal',sender='org.freedesktop.login1',member='PrepareForShutdown'";

/// How long pods may delay a shutdown.
#[derive(Clone, Copy, Debug)]
pub struct ShutdownGrace {
    /// For all pods.
    pub total: Duration,
    /// The last part of that, for critical pods.
    pub critical: Duration,
}

pub(crate) async fn run(kubelet: Arc<Kubelet>, grace: ShutdownGrace) {
    let work = async {
        loop {
            let Err(error) = follow_logind(&kubelet, grace).await;
            tracing::error!(%error, "failed to take a shutdown delay lock; pods will not be stopped gracefully");
            tokio::time::sleep(RETRY).await;
        }
    };
    kubelet.stop.run_until_cancelled(work).await;
}

async fn follow_logind(kubelet: &Arc<Kubelet>, grace: ShutdownGrace) -> io::Result<std::convert::Infallible> {
    let limit = raise_delay_limit(grace.total).await?;
    if limit < grace.total {
        tracing::error!(
            ?limit,
            "failed to raise logind's InhibitDelayMaxSec; pods get less than --shutdown-grace-period"
        );
    }
    let grace = ShutdownGrace { total: grace.total.min(limit), critical: grace.critical.min(limit) };

    let mut monitor = spawn(Command::new("busctl").args(["monitor", "--json=short", "--match", SIGNAL]))?;
    let mut messages = BufReader::new(monitor.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
    let mut lock = Some(take_lock()?);

    loop {
        let line = tokio::select! {
            line = messages.next_line() => line?.ok_or_else(|| io::Error::other("busctl monitor has exited"))?,
            Some(status) = async { Some(lock.as_mut()?.0.wait().await) } => {
                return Err(io::Error::other(format!("systemd-inhibit has exited: {}", status?)));
            }
        };

        match is_shutdown(&line) {
            Some(true) => {
                tracing::info!("the machine is shutting down; stopping pods");
                kubelet.shut_down(grace).await;
                lock = None;
            }
            Some(false) => {
                kubelet.set_node_state(|state| state.is_shutting_down = false);
                lock = Some(take_lock()?);
            }
            None => {}
        }
    }
}

/// The argument of a `PrepareForShutdown` message from `busctl`.
fn is_shutdown(line: &str) -> Option<bool> {
    let message: Value = serde_json::from_str(line).ok()?;
    if message["member"] != "PrepareForShutdown" {
        return None;
    }
    message["payload"]["data"][0].as_bool()
}

/// The lock is held until this is dropped, or until the agent dies: then `cat` reads the end of its input.
fn take_lock() -> io::Result<(Child, Option<ChildStdin>)> {
    let arguments = ["--what=shutdown", "--mode=delay", "--who=xebec", "--why=Pods need time to stop", "cat"];
    let mut child = spawn(Command::new("systemd-inhibit").args(arguments))?;
    // `Child::wait` would close it.
    let input = child.stdin.take();
    Ok((child, input))
}

fn spawn(command: &mut Command) -> io::Result<Child> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
    spawned.map_err(|error| io::Error::new(error.kind(), format!("{program}: {error}")))
}

async fn delay_limit() -> io::Result<Duration> {
    let mut query = Command::new("busctl");
    query.args(["get-property", "--json=short", "org.freedesktop.login1", "/org/freedesktop/login1"]);
    query.args(["org.freedesktop.login1.Manager", "InhibitDelayMaxUSec"]);
    let limit: Value = serde_json::from_slice(&process::output(&mut query, &[], process::TIMEOUT).await?)?;
    Ok(Duration::from_micros(limit["data"].as_u64().unwrap_or(0)))
}

/// Returns the limit that is then in effect.
async fn raise_delay_limit(wanted: Duration) -> io::Result<Duration> {
    if delay_limit().await? >= wanted {
        return Ok(wanted);
    }

    let path = PathBuf::from(LOGIND_DROP_IN);
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let seconds = wanted.as_secs_f64().ceil();
    write_atomically(
        &path,
        format!("# Written by xebec for --shutdown-grace-period.\n[Login]\nInhibitDelayMaxSec={seconds}\n"),
        0o644,
    )?;

    let mut reload = Command::new("systemctl");
    process::output(reload.args(["kill", "--signal=SIGHUP", "systemd-logind"]), &[], process::TIMEOUT).await?;

    tokio::time::sleep(RELOAD_PAUSE).await;
    delay_limit().await
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_shutdown_signal_counts() {
        let message = |member: &str, data: &str| format!(r#"{{"member":"{member}","payload":{{"data":[{data}]}}}}"#);
        let lines = [
            message("PrepareForShutdown", "true"),
            message("PrepareForShutdown", "false"),
            message("NameLost", "true"),
        ];
        assert_eq!(lines.map(|line| super::is_shutdown(&line)), [Some(true), Some(false), None]);
    }
}
