//! Publishes the children that keep restarting: as metrics, for this process's maintenance, and in a file for `xebec status`.

use std::{
    io,
    path::PathBuf,
    sync::mpsc::{SyncSender, TrySendError, sync_channel},
    thread,
};

use xebec_machine::supervision::{self, RestartingChild};
use xebec_metrics::{Counter, Gauge};

use super::child::Child;

pub(super) static RESTARTS: Counter =
    Counter::new("xebec_master_child_restarts_total", "Restarts of a master's child process");
static RESTARTING: Gauge =
    Gauge::new("xebec_master_child_restarting", "1 while a master's child process keeps restarting");

pub(super) struct Reporter {
    /// Wakes the thread that writes the file: a hung disk must not hold up restarts.
    changed: SyncSender<()>,
    published: Option<Vec<RestartingChild>>,
}

impl Reporter {
    pub(super) fn start(data_dir: PathBuf) -> io::Result<Self> {
        let (changed, changes) = sync_channel(1);
        thread::Builder::new().name("restart-report".to_owned()).spawn(move || {
            for () in changes {
                if let Err(error) = supervision::write(&data_dir, &supervision::restarting()) {
                    tracing::warn!(%error, "failed to write the report of restarting children");
                }
            }
        })?;
        Ok(Self { changed, published: None })
    }

    pub(super) fn publish(&mut self, restarting: Vec<RestartingChild>) {
        if self.published.as_ref() == Some(&restarting) {
            return;
        }

        for child in Child::ALL {
            let is_restarting = restarting.iter().any(|report| report.name == child.name());
            RESTARTING.set(&[("child", child.name())], f64::from(is_restarting));
        }

        supervision::set_restarting(restarting.clone());
        self.published = Some(restarting);
        // A full channel means that a write is due already.
        if let Err(TrySendError::Disconnected(())) = self.changed.try_send(()) {
            tracing::warn!("failed to write the report of restarting children");
        }
    }
}

/// The supervisor has no port, so its children serve its metrics. The control loops also report an API server that is down.
pub(super) fn metrics_served_by(child: Child) -> String {
    xebec_metrics::encode_families(match child {
        Child::Store => &[],
        Child::Apiserver => &["xebec_"],
        Child::ControlLoops => &["xebec_master_"],
    })
}
