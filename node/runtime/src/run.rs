//! The component's entry: identity, balancer, kubelets, the node's network services.

use std::{path::PathBuf, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use xebec_client::{ConnectOptions, Connection, balancer::BalancerError};

use crate::{
    agent::{self, Identity},
    bootstrap::{self, CsrSpec, Identities},
    config_file,
    error::Error,
    flags::Flags,
    masters::{self, Discovered},
    watchdog::Watchdog,
};

/// Hollow nodes that request their certificates concurrently.
const BOOTSTRAPS_AT_ONCE: usize = 16;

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
    if flags.servers.is_empty() && flags.kubeconfig.is_none() {
        return Err(Error::flag("server", "either --server or --kubeconfig is required"));
    }

    let name = match &flags.node_name {
        Some(name) => name.clone(),
        None => host_name()?,
    };
    crate::traces::start(flags.tracing.as_ref(), &name, &stop)?;

    let mut tasks: JoinSet<Result<(), Error>> = JoinSet::new();
    // First, since a node that waits for its certificate is healthy.
    if let Some(watchdog) = Watchdog::from_environment().map_err(|error| Error::io("systemd watchdog", error))? {
        tasks.spawn(stop.clone().run_until_cancelled_owned(watchdog.run()).map(|_| Ok(())));
    }

    let discovered = (!flags.disable_master_discovery).then(|| Discovered::load(flags.data_dir.join("masters")));
    let servers = servers(&flags, discovered.clone(), &mut tasks, &stop)?;
    match flags.hollow {
        None => {
            if let Some(identity) = identity(&flags, &name, &servers, flags.data_dir.clone(), &stop).await? {
                tasks.spawn(agent::run(flags, name, identity, discovered, stop.clone()));
            }
        }
        Some(count) => {
            let turn = Arc::new(tokio::sync::Semaphore::new(BOOTSTRAPS_AT_ONCE));
            for index in 0..count {
                let flags = flags.clone();
                let servers = servers.clone();
                let stop = stop.clone();
                let turn = turn.clone();
                let name = format!("{name}-{index}");
                tasks.spawn(async move {
                    let dir = flags.data_dir.join(&name);
                    let identity = {
                        let _turn = turn.acquire().await;
                        identity(&flags, &name, &servers, dir.clone(), &stop).await?
                    };
                    match identity {
                        Some(identity) => {
                            agent::run(Flags { data_dir: dir, ..flags }, name, identity, None, stop).await
                        }
                        None => Ok(()),
                    }
                });
            }
        }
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

/// The API servers: the node's own load balancer, which this starts; hollow nodes connect to the masters directly.
fn servers(
    flags: &Flags,
    discovered: Option<Discovered>,
    tasks: &mut JoinSet<Result<(), Error>>,
    stop: &CancellationToken,
) -> Result<Vec<String>, Error> {
    if flags.hollow.is_some() || flags.servers.is_empty() {
        return Ok(flags.servers.clone());
    }

    let backends = flags.servers.iter().map(|url| masters::host_and_port(url)).collect::<Result<Vec<_>, _>>()?;
    let listener = std::net::TcpListener::bind(flags.balancer_listen)
        .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
        .map_err(|source| BalancerError::Listen { listen: flags.balancer_listen, source })?;

    tasks.spawn(masters::balance(listener, backends, discovered, stop.clone()));
    Ok(vec![format!("https://{}", flags.balancer_listen)])
}

/// The node's credentials, bootstrapped at its first start. `None` if it is stopped before.
async fn identity(
    flags: &Flags,
    name: &str,
    servers: &[String],
    data_dir: PathBuf,
    stop: &CancellationToken,
) -> Result<Option<Identity>, Error> {
    std::fs::create_dir_all(&data_dir).map_err(|error| Error::io(data_dir.display().to_string(), error))?;
    let identities = Identities::new(&data_dir)?;

    if let Some(kubeconfig) = &flags.kubeconfig {
        let options = ConnectOptions {
            kubeconfig: Some(kubeconfig.clone()),
            servers: servers.to_vec(),
            component: "node".into(),
            ..Default::default()
        };
        agent::save_kubeconfig_ca(kubeconfig, &identities)?;
        let connection = Connection::open(options).await?;
        return Ok(Some(Identity { connection, identities, own_certificate: false }));
    }

    if !identities.has_ca() {
        let hash = flags.ca_cert_hash.as_deref();
        let hash = hash.ok_or_else(|| {
            Error::flag("ca-cert-hash", "required on a node's first start, or without a valid pki/ca.crt")
        })?;
        bootstrap::discover_ca(&identities, servers, hash, stop).await?;
    }

    let base = ConnectOptions {
        servers: servers.to_vec(),
        ca_file: Some(identities.ca()),
        component: "node".into(),
        ..Default::default()
    };
    let csr = CsrSpec::client(name);
    if !stop.is_cancelled() && !identities.is_good(csr.stem, &csr.common_name()) {
        let token = flags.token.clone().ok_or_else(|| {
            Error::flag("token", "required on a node's first start, to request its client certificate")
        })?;
        let client = Connection::open(ConnectOptions { token: Some(token), ..base.clone() }).await?.client()?;
        bootstrap::obtain(&identities, &client, &csr, stop).await?;
    }
    if stop.is_cancelled() {
        return Ok(None);
    }

    let (cert, key) = identities.pair(csr.stem);
    let options = ConnectOptions { cert_file: Some(cert), key_file: Some(key), ..base };
    Ok(Some(Identity { connection: Connection::open(options).await?, identities, own_certificate: true }))
}
