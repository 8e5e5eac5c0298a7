//! Dials peers, with this member's certificate for TLS URLs, trying each member's URLs in turn.

use std::{
    collections::HashMap,
    io,
    pin::Pin,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::timeout};
use tonic::transport::Endpoint;
use tower::Service;
use xebec_pki::{ClientTls, TlsConnector, TlsIo};
use xebec_store_raft::{Dialer, PeerTransport, election_timeout_max, transport};
use xebec_store_write_coalescing::CoalescingStream;

use crate::{
    Flags,
    endpoint::{is_encrypted, way_to},
    run::Error,
};

/// Concurrent DNS lookups per peer URL, so that a hung one blocks no others. Lookups use the blocking threads of Raft's
/// runtime, which commits also need.
const LOOKUPS_PER_URL_MAX: usize = 1;
/// Silence after which a peer connection is sent a ping. An idle Kubernetes cluster writes every 2 s.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(2_500);
/// HTTP/2 window of peer connections, in bytes.
const WINDOW_BYTES: u32 = 8 << 20;

/// Opens channels to peers.
pub(crate) fn dialer(flags: &Flags) -> Result<Dialer, Error> {
    let cert = flags.tls.peer_client_cert_file.clone().or_else(|| flags.peer_cert_file.clone());
    let key = flags.tls.peer_client_key_file.clone().or_else(|| flags.peer_key_file.clone());
    let policy = flags.tls.peer_policy();
    let alpn = vec![b"h2".to_vec()];

    let named = match &flags.peer_trusted_ca_file {
        None if flags.tls.peer_auto_tls && flags.peer_cert_file.is_none() => {
            Some(TlsConnector::new(xebec_pki::unverified_client_config_with(None, &alpn)?))
        }
        None => None,
        Some(ca) => {
            let tls = ClientTls { ca: ca.clone(), cert: cert.clone(), key: key.clone(), alpn: alpn.clone() };
            Some(TlsConnector::new(xebec_pki::client_config_with(&tls, &policy)?))
        }
    };

    // Without a CA file, use the system's CAs, as etcd does. Loaded lazily, because plain-text peers never need them.
    let system = LazyLock::new(move || {
        let config = xebec_pki::system_client_config(cert.as_deref().zip(key.as_deref()), &alpn, &policy);
        config.map(TlsConnector::new).map_err(|error| format!("{error}: give --peer-trusted-ca-file"))
    });

    // For connecting to one URL, and for a ping. Failover does not wait for it, and a new handshake would only add to the load
    // of a slow peer.
    let response_timeout = election_timeout_max(Duration::from_millis(flags.election_timeout));

    let lookups = Mutex::new(HashMap::<String, Arc<Semaphore>>::new());
    Ok(Arc::new(move |urls: &[String]| -> Result<PeerTransport, String> {
        let way = |url: &String| {
            let connector = match &named {
                Some(connector) => connector.clone(),
                None if is_encrypted(url) => {
                    LazyLock::force(&system).clone().map_err(|reason| format!("{url}: {reason}"))?
                }
                None => TlsConnector::plaintext(),
            };
            let permits = || Arc::new(Semaphore::new(LOOKUPS_PER_URL_MAX));
            let permits = lookups.lock().entry(url.clone()).or_insert_with(permits).clone();
            Way::to(url, connector.with_lookups(permits))
        };

        let ways = urls.iter().map(way).collect::<Result<Vec<Way>, String>>()?;
        let count = u32::try_from(ways.len()).map_err(|error| error.to_string())?;

        let endpoint = Endpoint::from(ways.first().ok_or("the member has no peer URL")?.uri.clone())
            .connect_timeout(response_timeout * count)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(response_timeout)
            // Detect a dead idle connection before it is needed, such as the one to the next leader.
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        Ok(transport(endpoint.connect_with_connector_lazy(Ways::new(ways, response_timeout))))
    }))
}

/// One of a member's URLs.
struct Way {
    uri: Uri,
    connector: TlsConnector,
}

impl Way {
    fn to(url: &str, connector: TlsConnector) -> Result<Self, String> {
        let (address, connector) = way_to(url, connector);
        Ok(Self { uri: address.parse().map_err(|error| format!("{url}: {error}"))?, connector })
    }
}

/// A member's URLs, tried in turn. Each connection starts after the previous one's URL, because a connection that broke
/// may have reached something other than the member. etcd also moves on from a failed URL (`rafthttp/urlpick.go`).
#[derive(Clone)]
struct Ways {
    ways: Arc<[Way]>,
    next: Arc<AtomicUsize>,
    timeout_per_url: Duration,
}

impl Ways {
    fn new(ways: Vec<Way>, timeout_per_url: Duration) -> Self {
        Self { ways: ways.into(), next: Arc::default(), timeout_per_url }
    }

    /// Fails with a connect error if the last URL refuses. If it is silent, the endpoint's timeout gives a different
    /// error, because silence does not prove that the process is dead (`xebec_proto::was_not_sent`, ADR 0019).
    async fn connect(self) -> io::Result<TokioIo<CoalescingStream<TlsIo>>> {
        let mut failures = Vec::new();
        for left in (0..self.ways.len()).rev() {
            let Way { uri, connector } = &self.ways[self.next.fetch_add(1, Ordering::Relaxed) % self.ways.len()];
            let connecting = connector.clone().call(uri.clone());
            let connected = match left {
                0 => connecting.await,
                _ => timeout(self.timeout_per_url, connecting).await.unwrap_or_else(|late| Err(late.into())),
            };
            match connected {
                Ok(connection) => return Ok(TokioIo::new(CoalescingStream::new(connection.into_inner()))),
                Err(error) => failures.push(format!("{uri}: {error}")),
            }
        }
        Err(io::Error::other(failures.join("; ")))
    }
}

impl Service<Uri> for Ways {
    type Response = TokioIo<CoalescingStream<TlsIo>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The URI is the first of the URLs, whichever is dialled.
    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.clone().connect())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn listener() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        (listener, url)
    }

    #[tokio::test]
    async fn peer_urls_are_tried_in_turn_starting_after_the_last_one_used() {
        let ((first, first_url), (second, second_url), (dead, dead_url)) =
            (listener().await, listener().await, listener().await);
        drop(dead);
        let urls = [&dead_url, &first_url, &second_url];
        let ways =
            Ways::new(urls.map(|url| Way::to(url, TlsConnector::plaintext()).unwrap()).into(), Duration::from_secs(60));
        for listener in [&first, &second, &first] {
            let (connected, accepted) = tokio::join!(ways.clone().connect(), listener.accept());
            connected.unwrap();
            accepted.unwrap();
        }
        drop((first, second));
        let error = ways.connect().await.map(drop).unwrap_err().to_string();
        assert!(urls.iter().all(|url| error.contains(url.as_str())), "{error}");
    }
}
