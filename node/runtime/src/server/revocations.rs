//! The cluster's revoked client certificates, which the kubelet rejects as the API servers do (ADR 143).
//!
//! The list is read only while a client with a certificate is connected, so an idle node asks for nothing. While it cannot be
//! read, the last one holds: logs and `exec` are needed most when a node is in trouble.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Mutex,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};
use xebec_client::{error_text::with_causes, failure};
use xebec_pki::{CertificateSummary, REVOKED_CLIENTS_PATH, RevokedClients};

/// The list's greatest age, and the interval in which an open connection is checked again.
const REFRESH: Duration = Duration::from_secs(10);
/// Well below the API server's wait for a tunnel.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Revocations {
    client: kube::Client,
    /// With the time of the last attempt to read it.
    known: Mutex<(RevokedClients, Option<Instant>)>,
}

impl Revocations {
    pub(super) fn new(client: kube::Client) -> Self {
        Self { client, known: Mutex::default() }
    }

    pub(super) async fn covers(&self, user: &str, certificate: &CertificateSummary) -> bool {
        let (list, asked) = &mut *self.known.lock().await;
        if asked.is_none_or(|asked| asked.elapsed() >= REFRESH) {
            match timeout(READ_TIMEOUT, self.read()).await {
                Ok(Ok(current)) => *list = current,
                // A stock API server has no list, nor has one of 0.4 a path for it.
                Ok(Err(error)) if failure::is_forbidden(&error) || failure::is_not_found(&error) => {}
                Ok(Err(error)) => {
                    tracing::warn!(error = with_causes(&error), "failed to read the revoked certificates")
                }
                Err(_) => tracing::warn!("failed to read the revoked certificates within {READ_TIMEOUT:?}"),
            }
            *asked = Some(Instant::now());
        }
        list.covers(user, certificate)
    }

    async fn read(&self) -> kube::Result<RevokedClients> {
        let request = http::Request::get(REVOKED_CLIENTS_PATH).body(Vec::new()).map_err(kube::Error::HttpError)?;
        self.client.request(request).await
    }

    /// Makes `connection` fail once its certificate is revoked.
    pub(super) fn follow<S>(self: Arc<Self>, connection: &Revocable<S>, user: String, certificate: CertificateSummary) {
        let ended = connection.ended.clone();
        tokio::spawn(ended.clone().run_until_cancelled_owned(async move {
            sleep(REFRESH).await;
            while !self.covers(&user, &certificate).await {
                sleep(REFRESH).await;
            }
            tracing::info!(user, "closing a connection whose certificate is revoked");
            ended.cancel();
        }));
    }
}

/// A connection that can be ended from outside, also after an upgrade has passed it to another task.
pub(super) struct Revocable<S> {
    stream: S,
    /// By a revocation, or when this is dropped.
    ended: CancellationToken,
    until_ended: Pin<Box<WaitForCancellationFutureOwned>>,
    _guard: DropGuard,
}

impl<S> Revocable<S> {
    pub(super) fn new(stream: S) -> Self {
        let ended = CancellationToken::new();
        let until_ended = Box::pin(ended.clone().cancelled_owned());
        Self { stream, until_ended, _guard: ended.clone().drop_guard(), ended }
    }
}

fn revoked<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::Error::new(io::ErrorKind::PermissionDenied, "the client's certificate is revoked")))
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.until_ended.as_mut().poll(cx).is_ready() {
            return revoked();
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.ended.is_cancelled() {
            return revoked();
        }
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    type Response = Arc<parking_lot::Mutex<(u16, Value)>>;

    fn with_api_server() -> (Arc<Revocations>, Response) {
        let response = Arc::new(parking_lot::Mutex::new((200, json!({}))));
        let served = Arc::clone(&response);
        let api_server = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            let (code, body) = served.lock().clone();
            let body = kube::client::Body::from(body.to_string().into_bytes());
            std::future::ready(http::Response::builder().status(code).body(body))
        });
        (Arc::new(Revocations::new(kube::Client::new(api_server, "default"))), response)
    }

    fn certificate(key: &str) -> CertificateSummary {
        CertificateSummary {
            subject: String::new(),
            issuer: String::new(),
            alternative_names: [].into(),
            not_before_unix_seconds: 0,
            not_after_unix_seconds: i64::MAX,
            key_hash: key.to_owned(),
        }
    }

    fn with_lost_key() -> (u16, Value) {
        (200, json!({"keys": {"lost": {"user": "ann", "revokedUnixSeconds": 1}}}))
    }

    #[tokio::test(start_paused = true)]
    async fn a_revocation_ends_an_idle_connection_and_spares_the_users_other_key() {
        let (revocations, response) = with_api_server();
        let [(mut lost, _lost_client), (mut other, _other_client)] = ["lost", "other"].map(|key| {
            let (server, client) = tokio::io::duplex(8);
            let server = Revocable::new(server);
            Arc::clone(&revocations).follow(&server, "ann".into(), certificate(key));
            (server, client)
        });
        assert!(timeout(3 * REFRESH, lost.read_u8()).await.is_err(), "it stays open");

        *response.lock() = with_lost_key();
        let read = timeout(3 * REFRESH, lost.read_u8()).await.unwrap();

        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert!(lost.write_u8(1).await.is_err());
        assert!(other.write_u8(1).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_list_holds_while_no_api_server_has_one() {
        let (revocations, response) = with_api_server();
        *response.lock() = with_lost_key();
        assert!(revocations.covers("ann", &certificate("lost")).await);

        for code in [500, 403, 404] {
            *response.lock() = (code, json!({"kind": "Status", "status": "Failure", "code": code}));
            tokio::time::advance(REFRESH).await;
            assert!(revocations.covers("ann", &certificate("lost")).await, "{code}");
        }
    }
}
