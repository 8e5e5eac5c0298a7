//! The connections of a client.

use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client as HttpClient;
use kube::client::Body;
use std::error::Error;
use std::sync::Arc;
use tower::BoxError;
use xebec_pki::RotatingPool;

use crate::dial::Dial;

pub(crate) struct Pool(RotatingPool<HttpClient<Dial, Body>>);

impl Pool {
    pub(crate) fn new(http: RotatingPool<HttpClient<Dial, Body>>) -> Arc<Self> {
        Arc::new(Self(http))
    }

    /// As client-go, it repeats a request that has crossed the GOAWAY of a server that stops. That goes over a new connection.
    /// After any other failure the outcome is unknown, so nothing is sent again.
    pub(crate) async fn request(self: Arc<Self>, request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
        let (head, body) = request.into_parts();
        let copy = body.try_clone().map(|body| Request::from_parts(head.clone(), body));

        let result = self.0.get().request(Request::from_parts(head, body)).await;
        match (result, copy) {
            (Err(error), Some(copy)) if is_unprocessed(&error) => Ok(self.0.get().request(copy).await?),
            (result, _) => Ok(result?),
        }
    }
}

/// Whether a request came after the last one that a graceful GOAWAY has accepted (RFC 9113, section 6.8).
fn is_unprocessed(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|cause| cause.downcast_ref::<h2::Error>())
        .any(|cause| cause.is_go_away() && cause.is_remote() && cause.reason() == Some(h2::Reason::NO_ERROR))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// The error of the request with the stream ID 1, if the server sends GOAWAY and closes the connection.
    async fn error_after_goaway(last_stream_id: u8) -> h2::Error {
        let (client, mut server) = tokio::io::duplex(4096);
        let (mut requests, connection) = h2::client::handshake(client).await.unwrap();
        let (response, _) = requests.send_request(Request::get("https://a/").body(()).unwrap(), true).unwrap();

        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let goaway = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream_id, 0, 0, 0, 0];
        server.write_all(&settings).await.unwrap();
        server.write_all(&goaway).await.unwrap();
        server.shutdown().await.unwrap();

        tokio::spawn(connection);
        response.await.unwrap_err()
    }

    #[tokio::test]
    async fn only_a_request_that_a_goaway_has_left_out_may_be_sent_again() {
        assert!(is_unprocessed(&error_after_goaway(0).await));
        assert!(!is_unprocessed(&error_after_goaway(1).await));
    }
}
