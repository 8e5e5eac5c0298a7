//! `xebec master`: store, API server, scheduler and controllers in one process.

mod components;
mod flags;
pub(crate) mod overrides;
#[cfg(test)]
mod tests;

use std::env;

use anyhow::{Context as _, Result, anyhow};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use components::Components;
pub use flags::Flags;

/// Runs all components until `stop` is cancelled or one of them fails. A failure ends the process, so that its supervisor
/// restarts the whole master.
pub async fn run(flags: Flags, stop: CancellationToken) -> Result<()> {
    let mut components: JoinSet<(&str, Result<()>)> = JoinSet::new();
    let Components { store, apiserver, scheduler, controllers, cloud_controller } =
        Components::configure(&flags, env::vars_os())?;
    // Clients stop before the servers they talk to.
    let (servers_stop, clients_stop) = (CancellationToken::new(), stop.child_token());
    let token = servers_stop.clone();
    components.spawn(async move { ("store", xebec_store::run(store, token).await.map_err(Into::into)) });
    let token = servers_stop.clone();
    components.spawn(async move { ("apiserver", xebec_apiserver::run(apiserver, token).await.map_err(Into::into)) });
    let token = clients_stop.clone();
    components.spawn(async move { ("scheduler", xebec_scheduler::run(scheduler, token).await.map_err(Into::into)) });
    if let Some(flags) = cloud_controller {
        let running = xebec_controllers::cloud_manager::run(flags, clients_stop.clone());
        components.spawn(async move { ("cloud-controller", running.await) });
    }
    components.spawn(async move {
        ("controllers", xebec_controllers::run(controllers, clients_stop).await.map_err(Into::into))
    });
    let mut failure = None;
    while let Some(ended) = components.join_next().await {
        let (name, result) = ended.context("a component panicked")?;
        match result {
            Err(error) => failure = failure.or(Some(error.context(format!("{name} failed")))),
            Ok(()) if !stop.is_cancelled() => failure = failure.or_else(|| Some(anyhow!("{name} exited unexpectedly"))),
            Ok(()) => {}
        }
        stop.cancel();
        servers_stop.cancel();
    }
    failure.map_or(Ok(()), Err)
}
