//! `xebec master`: a supervisor with three child processes, the store, the API server and the control loops (ADR 0072).

pub(crate) mod child;
mod components;
mod flags;
mod memory;
pub(crate) mod overrides;
mod process;
mod report;
mod restarts;
mod supervisor;
mod systemd;
#[cfg(test)]
mod tests;

use std::env;

use anyhow::{Context as _, Result};
use tokio_util::sync::CancellationToken;

use components::Components;
pub(crate) use components::check;
pub use flags::Flags;

/// Runs the children until `stop` is cancelled, or one of them cannot start.
pub async fn run(flags: Flags, stop: CancellationToken) -> Result<()> {
    // Here too, so that invalid flags are reported once, and before any child runs.
    let shutdown_delay = Components::configure(&flags, env::vars_os())?.apiserver.shutdown_delay_duration;

    // On a thread of its own: the kernel kills the children when the thread that started them exits.
    let stop = stop.child_token();
    let _stops_when_dropped = stop.clone().drop_guard();
    tokio::task::spawn_blocking(move || supervisor::run(flags, shutdown_delay, &stop))
        .await
        .context("the supervisor panicked")?
}
