//! Start-up, and the accept loop.

use std::{convert::Infallible, sync::Arc};

use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use kube::config::KubeConfigOptions;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    time::{Duration, interval, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use xebec_client::connection_shares::{ConnectionShares, Slot};
use xebec_pki::{CertificateSummary, ServerTls};

use super::{origin::Origins, router::Dashboard, sessions::Sessions, sign_in::SignIn};
use crate::{Error, Flags};

/// Open connections.
const CONNECTIONS_MAX: usize = 1024;
/// Time for a TLS handshake, and for a request's header.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Time between two looks for idle sessions and watches.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// Serves the dashboard until `stop` is cancelled. The link to it is printed on standard output.
///
/// # Errors
/// The kubeconfig, the certificate or the address cannot be used.
pub async fn run(flags: Flags, stop: CancellationToken) -> Result<(), Error> {
    let (tls, mut hosts) = tls(&flags)?.unzip();
    if tls.is_none() && !flags.listen.ip().is_loopback() {
        return Err(Error::Configuration(format!(
            "--listen {} is not a loopback address: it needs --tls-cert-file and --tls-private-key-file",
            flags.listen
        )));
    }

    let config = kubeconfig(&flags).await?;
    let listen_error = |source| Error::Listen { address: flags.listen, source };
    let listener = TcpListener::bind(flags.listen).await.map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;

    let sign_in = match &mut hosts {
        Some(hosts) => {
            hosts.extend(flags.allowed_host.iter().cloned());
            println!("The dashboard is at https://{address}/; sign in with a bearer token.");
            SignIn::bearer_token(config)
        }
        None => SignIn::link(&config, address)?,
    };
    let origins = hosts.map_or_else(|| Origins::loopback(address.ip()), Origins::tls);
    let sessions = Sessions::new(tls.is_some(), address.port());
    let dashboard = Arc::new(Dashboard { origins, sessions, sign_in });

    tokio::select! {
        () = stop.cancelled() => {}
        () = accept(listener, tls, dashboard.clone()) => {}
        () = expire(&dashboard.sessions) => {}
    }
    Ok(())
}

async fn kubeconfig(flags: &Flags) -> Result<kube::Config, Error> {
    let options = KubeConfigOptions { context: flags.context.clone(), ..KubeConfigOptions::default() };
    let listed = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()).map(Into::into);
    let in_home = || std::env::home_dir().unwrap_or_default().join(".kube/config");
    let paths = flags.kubeconfig.clone().or(listed).unwrap_or_else(in_home);
    Ok(kube::Config::from_custom_kubeconfig(xebec_client::read_kubeconfig(&paths)?, &options).await?)
}

/// The acceptor, and the host names in its certificate.
fn tls(flags: &Flags) -> Result<Option<(TlsAcceptor, Vec<String>)>, Error> {
    let (Some(cert), Some(key)) = (flags.tls_cert_file.clone(), flags.tls_private_key_file.clone()) else {
        return Ok(None);
    };

    let chain = xebec_pki::read_certificates(&cert)?;
    let leaf = chain.first().map(|der| CertificateSummary::from_der(der)).transpose()?;
    let names = leaf.into_iter().flat_map(|leaf| leaf.alternative_names).collect();

    let tls = ServerTls { cert, key, client_ca: None, require_client_cert: false, alpn: vec![b"http/1.1".to_vec()] };
    Ok(Some((xebec_pki::server_config(&tls)?.into(), names)))
}

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>, dashboard: Arc<Dashboard>) {
    let shares = ConnectionShares::new(CONNECTIONS_MAX);
    loop {
        match listener.accept().await {
            Ok((socket, client)) => {
                let slot = Arc::new(shares.admit(client.ip()));
                let tls = tls.clone();
                let dashboard = dashboard.clone();
                tokio::spawn(async move {
                    if let Some(Err(error)) = slot.serve(connect(socket, tls, dashboard, slot.clone())).await {
                        tracing::debug!(%error, "connection failed");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}

async fn connect(
    socket: TcpStream,
    tls: Option<TlsAcceptor>,
    dashboard: Arc<Dashboard>,
    slot: Arc<Slot>,
) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    match tls {
        Some(tls) => serve(timeout(HANDSHAKE_TIMEOUT, tls.accept(socket)).await??, dashboard, slot).await,
        None => serve(socket, dashboard, slot).await,
    }
}

async fn serve(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    dashboard: Arc<Dashboard>,
    slot: Arc<Slot>,
) -> std::io::Result<()> {
    let service = service_fn(move |request| {
        let dashboard = dashboard.clone();
        let slot = slot.clone();
        async move { Ok::<_, Infallible>(dashboard.respond(request, &slot).await) }
    });

    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIMEOUT);
    builder.serve_connection(TokioIo::new(socket), service).with_upgrades().await.map_err(std::io::Error::other)
}

async fn expire(sessions: &Sessions) {
    let mut ticks = interval(EXPIRY_INTERVAL);
    loop {
        ticks.tick().await;
        sessions.expire();
    }
}
