//! `/healthz`, `/livez`, `/readyz` and `/metrics`.

use std::{convert::Infallible, net::SocketAddr, sync::Arc};

use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::{body::Bytes, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{context::Context, engine::ControllerLoop};

/// What the endpoints report on.
pub(crate) struct Health {
    pub(crate) context: Arc<Context>,
    pub(crate) loops: Vec<Arc<ControllerLoop>>,
}

impl Health {
    /// One check for each controller, in the format of upstream's `/healthz`.
    pub(crate) fn check(&self, is_verbose: bool) -> (StatusCode, String) {
        let is_leading = self.context.metrics.leading.get() == 1;
        let (mut lines, mut is_healthy) = (String::new(), true);
        for each in &self.loops {
            let stall = each.stall().filter(|_| is_leading);
            is_healthy &= stall.is_none();
            lines += &match stall {
                Some(reason) => format!("[-]{} failed: {reason}\n", each.name()),
                None => format!("[+]{} ok\n", each.name()),
            };
        }
        match (is_healthy, is_verbose) {
            (true, false) => (StatusCode::OK, "ok".to_owned()),
            (true, true) => (StatusCode::OK, lines + "healthz check passed\n"),
            (false, _) => (StatusCode::INTERNAL_SERVER_ERROR, lines + "healthz check failed\n"),
        }
    }

    pub(crate) fn metrics(&self) -> (StatusCode, String) {
        self.loops.iter().for_each(|each| each.queue().update_gauges());
        match self.context.metrics.encode() {
            Ok(text) => (StatusCode::OK, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        }
    }
}

/// Answers `/healthz`, `/livez`, `/readyz` and `/metrics` until `stop`.
pub(crate) async fn serve(address: SocketAddr, health: Arc<Health>, stop: CancellationToken) -> std::io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    loop {
        let stream = tokio::select! {
            () = stop.cancelled() => return Ok(()),
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::debug!(%error, "failed to accept a health connection");
                    continue;
                }
            },
        };
        let (health, stop) = (Arc::clone(&health), stop.clone());
        tokio::spawn(async move {
            let service = service_fn(move |request| {
                let answer = answer(&request, &health);
                async move { Ok::<_, Infallible>(answer) }
            });
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            tokio::select! {
                () = stop.cancelled() => {}
                result = connection => if let Err(error) = result {
                    tracing::debug!(%error, "health connection ended");
                }
            }
        });
    }
}

fn answer<B>(request: &Request<B>, health: &Health) -> Response<Full<Bytes>> {
    let (status, body) = match request.uri().path() {
        "/healthz" | "/livez" | "/readyz" => {
            health.check(request.uri().query().is_some_and(|query| query.contains("verbose")))
        }
        "/metrics" => health.metrics(),
        _ => (StatusCode::NOT_FOUND, "not found".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    let content_type = http::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(http::header::CONTENT_TYPE, content_type);
    response
}
