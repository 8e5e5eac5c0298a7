//! A connection that leaves HTTP for another protocol. It keeps its place in the listener, and can be displaced like any other.

use http::{Extensions, Request};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use std::sync::Arc;
use tower::BoxError;
use xebec_client::connection_shares::Slot;

/// The extension of a request that asks for an upgrade.
#[derive(Clone)]
pub struct Upgrade {
    connection: OnUpgrade,
    slot: Arc<Slot>,
}

impl Upgrade {
    /// Replaces hyper's extension, so that no handler can get the connection without its slot.
    pub(super) fn offer<B>(request: &mut Request<B>, slot: &Arc<Slot>) {
        if let Some(connection) = request.extensions_mut().remove::<OnUpgrade>() {
            request.extensions_mut().insert(Self { connection, slot: Arc::clone(slot) });
        }
    }

    /// `None` unless the request can be upgraded.
    pub fn take(extensions: &mut Extensions) -> Option<Self> {
        extensions.remove()
    }

    /// Runs `protocol` on the connection once the 101 is sent, until it ends or the listener displaces it.
    pub fn spawn<F>(self, protocol: impl FnOnce(TokioIo<Upgraded>) -> F + Send + 'static)
    where
        F: Future<Output = Result<(), BoxError>> + Send,
    {
        let Self { connection, slot } = self;
        tokio::spawn(async move {
            match slot.serve(async { protocol(TokioIo::new(connection.await?)).await }).await {
                Some(Ok(())) => {}
                Some(Err(error)) => tracing::debug!(%error, "upgraded connection failed"),
                None if slot.is_displaced() => {
                    tracing::warn!("too many connections; closed an upgraded one of the client that holds the most")
                }
                None => {}
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::empty_body;
    use hyper::{server::conn::http1, service::service_fn};
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use xebec_client::connection_shares::ConnectionShares;

    #[tokio::test(start_paused = true)]
    async fn an_upgraded_connection_keeps_its_slot_until_it_is_displaced() {
        let shares = ConnectionShares::new(1);
        let address = [192, 0, 2, 1].into();
        let slot = Arc::new(shares.admit(address));
        let service = service_fn(move |mut request| {
            Upgrade::offer(&mut request, &slot);
            let upgrade = Upgrade::take(request.extensions_mut()).expect("the request asks for one");
            upgrade.spawn(async |mut stream| Ok(stream.read_u8().await.map(drop)?));
            std::future::ready(http::Response::builder().status(101).body(empty_body()))
        });

        let (mut client, server) = tokio::io::duplex(1024);
        client.write_all(b"GET / HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n").await.expect("written");
        http1::Builder::new().serve_connection(TokioIo::new(server), service).with_upgrades().await.expect("upgraded");
        let mut closes =
            async || tokio::time::timeout(Duration::from_secs(1), client.read_to_end(&mut Vec::new())).await.is_ok();
        assert!(!closes().await);

        let _next = shares.admit(address);
        assert!(closes().await);
    }
}
