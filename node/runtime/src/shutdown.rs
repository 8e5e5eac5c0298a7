//! Graceful node shutdown: a delay lock at systemd-logind holds a shutdown back until the pods have stopped.

use std::{fs, io, path::PathBuf, sync::Arc, time::Duration};

use futures::StreamExt as _;
use tokio::process::Command;
use xebec_machine::files::write_atomically;
use xebec_node_core::shutdown::Schedule;

use crate::{kubelet::Kubelet, logind::Logind, process};

/// Pause before logind is asked again after a failure.
const RETRY: Duration = Duration::from_secs(60);
/// Time for logind to reload its configuration.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);
/// The drop-in that raises logind's limit on delay locks, 5 s by default. The last name wins, and unattended-upgrades has one too.
const LOGIND_DROP_IN: &str = "/etc/systemd/logind.conf.d/zz-xebec.conf";

pub(crate) async fn run(kubelet: Arc<Kubelet>, schedule: Schedule) {
    let work = async {
        loop {
            let Err(error) = follow_logind(&kubelet, &schedule).await;
            tracing::error!(%error, "failed to take a shutdown delay lock; pods will not be stopped gracefully");
            tokio::time::sleep(RETRY).await;
        }
    };
    kubelet.stop.run_until_cancelled(work).await;
}

async fn follow_logind(kubelet: &Arc<Kubelet>, schedule: &Schedule) -> io::Result<std::convert::Infallible> {
    let logind = Logind::connect().await?;
    let limit = raise_delay_limit(&logind, schedule.total()).await?;
    if limit < schedule.total() {
        tracing::error!(
            ?limit,
            "failed to raise logind's InhibitDelayMaxSec; pods get less than their shutdown grace period"
        );
    }
    let schedule = schedule.within(limit);

    // Subscribe first, so that the lock delays no shutdown that the agent does not see.
    let mut signals = logind.shutdown_signals().await?;
    let mut lock = Some(logind.take_delay_lock().await?);

    while let Some(signal) = signals.next().await {
        let Ok(is_shutting_down) = signal.body().deserialize::<bool>() else { continue };

        if is_shutting_down {
            tracing::info!("the machine is shutting down; stopping pods");
            kubelet.shut_down_in_stages(&schedule).await;
            drop(lock.take());
        } else {
            kubelet.node_state.update(|state| state.is_shutting_down = false);
            lock = Some(logind.take_delay_lock().await?);
        }
    }
    Err(io::Error::other("the connection to the system bus has closed"))
}

/// Returns the limit that is then in effect.
async fn raise_delay_limit(logind: &Logind, wanted: Duration) -> io::Result<Duration> {
    if logind.delay_limit().await? >= wanted {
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
    logind.delay_limit().await
}
