//! The component's entry: what a process has once, and the choice between one real node and many hollow ones.

use std::sync::Arc;

use futures::{FutureExt as _, future::BoxFuture};
use tokio::{sync::Semaphore, task::JoinSet};
use tokio_util::sync::CancellationToken;
use xebec_client::balancer::BalancerError;

use crate::{
    agent, config_file,
    error::Error,
    flags::Flags,
    identity,
    masters::{self, Discovered},
    traces,
    watchdog::Watchdog,
};

/// Hollow nodes that request their certificates concurrently.
const BOOTSTRAPS_AT_ONCE: usize = 16;

type Tasks = JoinSet<Result<(), Error>>;

/// Runs the node agent until `stop` is cancelled. No container is touched when it ends.
pub fn run(flags: Flags, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    // Boxed: compiled here once, and not into every program that waits for it.
    run_until(flags, stop).boxed()
}

async fn run_until(mut flags: Flags, stop: CancellationToken) -> Result<(), Error> {
    if let Some(path) = flags.config.clone() {
        let file = std::fs::read(&path).map_err(|error| Error::io(path.display().to_string(), error))?;
        flags = config_file::apply(flags, &file).map_err(|reason| Error::flag("config", reason))?;
    }

    // Before the node waits for its certificate, so that a mistake shows at once.
    flags.check()?;
    flags.features.warn_of_ineffective("node", &xebec_node_core::declared_features::GATES);
    if flags.servers.is_empty() && flags.kubeconfig.is_none() {
        return Err(Error::flag("server", "either --server or --kubeconfig is required"));
    }

    let name = match &flags.node_name {
        Some(name) => name.clone(),
        None => host_name()?,
    };
    traces::start(flags.tracing.as_ref(), &name, &stop)?;

    let mut tasks = Tasks::new();
    // First, since a node that waits for its certificate is healthy.
    if let Some(watchdog) = Watchdog::from_environment().map_err(|error| Error::io("systemd watchdog", error))? {
        tasks.spawn(stop.clone().run_until_cancelled_owned(watchdog.run()).map(|_| Ok(())));
    }

    match flags.hollow {
        None => start_real_node(flags, name, &mut tasks, &stop).await?,
        Some(count) => start_hollow_nodes(&flags, &name, count, &mut tasks, &stop),
    }

    // The first failure stops all other tasks.
    let mut first_error = None;
    while let Some(ended) = tasks.join_next().await {
        let outcome = ended.unwrap_or_else(|error| Err(Error::Defect(error.to_string())));
        if let Err(error) = outcome {
            stop.cancel();
            first_error.get_or_insert(error);
        }
    }
    first_error.map_or(Ok(()), Err)
}

fn host_name() -> Result<String, Error> {
    let name = nix::unistd::gethostname().map_err(|error| Error::flag("node-name", error))?;
    Ok(name.to_string_lossy().to_lowercase())
}

/// Returns once the node has its credentials, or is stopped.
async fn start_real_node(flags: Flags, name: String, tasks: &mut Tasks, stop: &CancellationToken) -> Result<(), Error> {
    let masters = (!flags.disable_master_discovery).then(|| Discovered::load(flags.data_dir.join("masters")));
    let servers = start_balancer(&flags, masters.clone(), tasks, stop)?;

    if let Some(identity) = identity::load(flags.identity_sources(), &name, &servers, &flags.data_dir, stop).await? {
        tasks.spawn(agent::real::run(flags, name, identity, masters, stop.clone()));
    }
    Ok(())
}

/// Each has its own name, data directory and credentials, and connects to the masters directly.
fn start_hollow_nodes(flags: &Flags, prefix: &str, count: u32, tasks: &mut Tasks, stop: &CancellationToken) {
    let turn = Arc::new(Semaphore::new(BOOTSTRAPS_AT_ONCE));
    for index in 0..count {
        let name = format!("{prefix}-{index}");
        let flags = Flags { data_dir: flags.data_dir.join(&name), ..flags.clone() };
        let stop = stop.clone();
        let turn = turn.clone();

        tasks.spawn(async move {
            let identity = {
                let _turn = turn.acquire().await;
                identity::load(flags.identity_sources(), &name, &flags.servers, &flags.data_dir, &stop).await?
            };
            match identity {
                Some(identity) => agent::hollow::run(flags, name, identity, stop).await,
                None => Ok(()),
            }
        });
    }
}

/// Starts the node's own load balancer, and returns it as the only API server. Without `--server` there is none, and the
/// kubeconfig names the server.
fn start_balancer(
    flags: &Flags,
    discovered: Option<Discovered>,
    tasks: &mut Tasks,
    stop: &CancellationToken,
) -> Result<Vec<String>, Error> {
    if flags.servers.is_empty() {
        return Ok(Vec::new());
    }

    let backends = flags.servers.iter().map(|url| masters::host_and_port(url)).collect::<Result<Vec<_>, _>>()?;
    let listener = std::net::TcpListener::bind(flags.balancer_listen)
        .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
        .map_err(|source| BalancerError::Listen { listen: flags.balancer_listen, source })?;

    tasks.spawn(masters::balance(listener, backends, discovered, stop.clone()));
    Ok(vec![format!("https://{}", flags.balancer_listen)])
}
