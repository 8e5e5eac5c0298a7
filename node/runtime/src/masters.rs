//! The backends of the node's balancer: the hosts of `--server`, resolved again and again, and the endpoints of the
//! `kubernetes` Service, which are kept on disk for the next start.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio::{net::TcpListener, sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, balancer};
use xebec_machine::files::write_atomically;

use crate::error::Error;

/// Time between two resolutions of the host names, and while none resolves.
const RESOLVE_PERIOD: Duration = Duration::from_secs(30);
const RESOLVE_RETRY: Duration = Duration::from_secs(1);
/// Bound on resolving one name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an address stays after it was last listed. A master that restarts leaves the EndpointSlice for a moment, and
/// a change of backends closes all connections.
const REMOVAL_DELAY: Duration = Duration::from_mins(10);

type Addresses = BTreeSet<SocketAddr>;

/// The host and port of a `--server` URL.
pub(crate) fn host_and_port(url: &str) -> Result<(String, u16), Error> {
    let wrong = || Error::flag("server", format!("{url:?} is not https://HOST:PORT"));
    let uri: http::Uri = url.parse().map_err(|_| wrong())?;
    let host = uri.host().ok_or_else(wrong)?.trim_matches(['[', ']']);
    Ok((host.to_owned(), uri.port_u16().unwrap_or(6443)))
}

/// The masters that the cluster itself lists.
#[derive(Clone)]
pub(crate) struct Discovered {
    file: PathBuf,
    addresses: watch::Sender<Addresses>,
}

impl Discovered {
    /// Begins with the addresses that an earlier run wrote to `file`.
    pub(crate) fn load(file: PathBuf) -> Self {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        Self { file, addresses: watch::Sender::new(text.lines().filter_map(|line| line.parse().ok()).collect()) }
    }

    /// Follows the EndpointSlice `default/kubernetes`. An empty one is ignored.
    pub(crate) fn follow(self, slices: &Cache<EndpointSlice>) {
        slices.on_change(move |change| {
            if change.key != xebec_client::ObjectKey::new("default", "kubernetes") {
                return;
            }
            let listed = change.new.as_deref().map(endpoints).unwrap_or_default();
            if listed.is_empty() || *self.addresses.borrow() == listed {
                return;
            }

            let text: String = listed.iter().map(|address| format!("{address}\n")).collect();
            if let Err(error) = write_atomically(&self.file, text, 0o644) {
                tracing::warn!(%error, "failed to save the list of masters");
            }
            self.addresses.send_replace(listed);
        });
    }
}

fn endpoints(slice: &EndpointSlice) -> Addresses {
    let port = slice.ports.iter().flatten().find_map(|port| u16::try_from(port.port?).ok());
    let addresses = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    addresses.filter_map(|address| Some(SocketAddr::new(address.parse::<IpAddr>().ok()?, port?))).collect()
}

/// Balances over the masters until `stop`. The listener stays open while the backends change.
pub(crate) async fn balance(
    listener: std::net::TcpListener,
    servers: Vec<(String, u16)>,
    discovered: Option<Discovered>,
    stop: CancellationToken,
) -> Result<(), Error> {
    let listed = discovered.map(|discovered| discovered.addresses).unwrap_or_default();
    let mut listed = listed.subscribe();
    let mut backends = Addresses::new();
    let own = listener.local_addr().ok();

    loop {
        let handle =
            listener.try_clone().and_then(TcpListener::from_std).map_err(|error| Error::io("balancer", error))?;
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            ended = balancer::serve(handle, shuffled(&backends), stop.clone()), if !backends.is_empty() => {
                return Ok(ended?);
            }
            next = next_backends(&backends, &servers, own, &mut listed) => backends = next,
        }
        tracing::info!(masters = ?backends, "list of masters changed");
    }
}

/// Nearly all of a node's requests share its first connection, which must not reach the same master from every node.
fn shuffled(backends: &Addresses) -> Vec<SocketAddr> {
    let hasher = RandomState::new();
    let mut order = Vec::from_iter(backends.iter().copied());
    order.sort_by_key(|address| hasher.hash_one(address));
    order
}

/// Waits until there is a new address, or one has been missing for [`REMOVAL_DELAY`].
async fn next_backends(
    current: &Addresses,
    servers: &[(String, u16)],
    own: Option<SocketAddr>,
    listed: &mut watch::Receiver<Addresses>,
) -> Addresses {
    let mut complete_at = Instant::now();
    loop {
        let mut wanted = listed.borrow_and_update().clone();
        for (host, port) in servers {
            let found = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((host.as_str(), *port))).await;
            match found.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(addresses) => wanted.extend(addresses),
                Err(error) => tracing::warn!(host, %error, "failed to resolve a master's host name"),
            }
        }
        wanted.retain(|address| Some(*address) != own);

        if !wanted.is_subset(current) {
            return &wanted | current;
        } else if wanted == *current || wanted.is_empty() {
            complete_at = Instant::now();
        } else if complete_at.elapsed() >= REMOVAL_DELAY {
            return wanted;
        }

        tokio::select! {
            Ok(()) = listed.changed() => {}
            () = tokio::time::sleep(if current.is_empty() { RESOLVE_RETRY } else { RESOLVE_PERIOD }) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::{io::AsyncWriteExt, net::TcpStream};

    use super::*;

    /// Connects through the balancer until `master` gets a connection.
    async fn reach(balancer: SocketAddr, master: &TcpListener) {
        let connect = async {
            let mut tick = tokio::time::interval(Duration::from_millis(20));
            loop {
                TcpStream::connect(balancer).await.unwrap().write_all(b"hello").await.unwrap();
                tick.tick().await;
            }
        };
        let accepted = async {
            tokio::select! { accepted = master.accept() => accepted, () = connect => unreachable!() }
        };
        tokio::time::timeout(Duration::from_secs(30), accepted).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn masters_are_found_by_name_and_by_the_endpoint_slice() {
        let dir = tempfile::tempdir().unwrap();
        let named = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let joined = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = host_and_port(&format!("https://localhost:{}", named.local_addr().unwrap().port())).unwrap();
        let discovered = Discovered::load(dir.path().join("masters"));
        let stop = CancellationToken::new();
        tokio::spawn(balance(listener.into_std().unwrap(), vec![server], Some(discovered.clone()), stop.clone()));
        reach(address, &named).await;

        let slice = json!({"metadata": {"name": "kubernetes", "namespace": "default"}, "addressType": "IPv4",
            "endpoints": [{"addresses": ["127.0.0.1"]}], "ports": [{"port": joined.local_addr().unwrap().port()}]});
        discovered.follow(&Cache::fixed([serde_json::from_value(slice).unwrap()]));
        reach(address, &joined).await;
        let saved = Discovered::load(dir.path().join("masters"));
        assert_eq!(*saved.addresses.borrow(), [joined.local_addr().unwrap()].into());
        stop.cancel();
    }
}
