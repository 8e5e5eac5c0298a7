//! A validating webhook on ConfigMaps, with a replica on each node. A write fails unless one of them responds.

use std::{
    net::TcpListener,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::Result;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use k8s_openapi::ByteString;
use serde_json::{Value, json};
use tokio_rustls::TlsAcceptor;
use xebec_pki::{Authority, CertificateRequest, ServerTls, Usage};

use super::SERVERS;
use crate::{
    api::{self, Api},
    sockets::Site,
};

const NAME: &str = "webhook";
const PORT: u16 = 443;
/// So that a review is nearly always in flight when an agent ends.
const REVIEW_TIME: Duration = Duration::from_millis(300);
const VALIDITY: Duration = Duration::from_hours(24);

/// Returns the number of reviews so far.
pub(super) async fn start(api: &Api, dir: &Path, replicas: &[Site]) -> Result<Arc<AtomicUsize>> {
    let authority = Authority::create(NAME)?;
    let request = CertificateRequest {
        common_name: NAME.into(),
        organization: None,
        dns_names: vec![format!("{NAME}.default.svc")],
        addresses: Vec::new(),
        usages: vec![Usage::Server],
        validity: VALIDITY,
    };
    authority.issue(&request)?.write(dir, NAME)?;
    let [cert, key] = ["crt", "key"].map(|extension| dir.join(NAME).with_extension(extension));
    let tls = xebec_pki::server_config(&ServerTls {
        cert,
        key,
        client_ca: None,
        require_client_cert: false,
        alpn: Vec::new(),
    })?;

    let reviews = Arc::<AtomicUsize>::default();
    for site in replicas {
        let listener = site.enter(|| TcpListener::bind((site.address, PORT)))??;
        listener.set_nonblocking(true)?;
        tokio::spawn(serve(listener.try_into()?, tls.clone().into(), reviews.clone()));
    }

    let service = json!({"spec": {"selector": {"app": SERVERS}, "ports": [{"port": PORT}]}});
    let webhook = json!({
        "name": "upgrade.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "failurePolicy": "Fail", "timeoutSeconds": 3,
        "clientConfig": {"service": {"namespace": "default", "name": NAME}, "caBundle": ByteString(authority.certificate_pem().into())},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
    });
    api.apply(&api::object("v1", "Service", NAME, service)).await?;
    api.apply(&api::object(
        "admissionregistration.k8s.io/v1",
        "ValidatingWebhookConfiguration",
        NAME,
        json!({"webhooks": [webhook]}),
    ))
    .await?;
    Ok(reviews)
}

async fn serve(listener: tokio::net::TcpListener, tls: TlsAcceptor, reviews: Arc<AtomicUsize>) {
    while let Ok((stream, _)) = listener.accept().await {
        let handshake = tls.accept(stream);
        let reviews = reviews.clone();
        let service = service_fn(move |request| {
            reviews.fetch_add(1, Ordering::Relaxed);
            allow(request)
        });
        tokio::spawn(async move {
            anyhow::Ok(http1::Builder::new().serve_connection(TokioIo::new(handshake.await?), service).await?)
        });
    }
}

async fn allow(request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
    let mut review: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
    tokio::time::sleep(REVIEW_TIME).await;
    review["response"] = json!({"uid": review["request"].take()["uid"], "allowed": true});
    Ok(Response::builder().header("content-type", "application/json").body(review.to_string().into())?)
}
