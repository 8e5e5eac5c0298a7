//! The webhooks that both API servers call, on loopback: one converts, and one tells the client what it was shown.

use std::{fs, net::Ipv4Addr};

use anyhow::Result;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{Request, Response, header};
use http_body_util::BodyExt as _;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use xebec_api::meta;
use xebec_pki::ServerTls;

use crate::{api::JSON, credentials::Credentials};

/// The label of the namespaces whose writes the validating webhook sees.
pub const OBSERVED: &str = "example.com/observed";

/// Serves until the process exits, and returns the `clientConfig` of both webhooks.
pub async fn start(credentials: &Credentials) -> Result<Value> {
    let acceptor = TlsAcceptor::from(xebec_pki::server_config(&ServerTls {
        cert: credentials.file("apiserver.crt").into(),
        key: credentials.file("apiserver.key").into(),
        client_ca: None,
        require_client_cert: false,
        alpn: Vec::new(),
    })?);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let url = format!("https://{}/", listener.local_addr()?);

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // A failure shows in the response of the API server that called.
            tokio::spawn(serve(acceptor.clone(), stream));
        }
    });
    Ok(json!({"url": url, "caBundle": STANDARD.encode(fs::read(credentials.file("ca.crt"))?)}))
}

/// The ValidatingWebhookConfiguration.
pub fn observer(client_config: &Value) -> Value {
    json!({"metadata": {"name": "observer"}, "webhooks": [{
        "name": "observer.example.com", "clientConfig": client_config, "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "timeoutSeconds": 30,
        "namespaceSelector": {"matchLabels": {OBSERVED: "true"}},
        "rules": [{"operations": ["CREATE", "UPDATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"],
            "scope": "Namespaced"}],
    }]})
}

/// The name of the field that the conversion renames.
pub fn size_field(version: &str) -> &'static str {
    if version == "v1" { "size" } else { "capacity" }
}

async fn serve(acceptor: TlsAcceptor, stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let stream = TokioIo::new(acceptor.accept(stream).await?);
    Ok(http1::Builder::new().serve_connection(stream, service_fn(respond)).await?)
}

async fn respond(request: Request<Incoming>) -> Result<Response<String>> {
    let mut review: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
    let request = meta::remove(&mut review, &["request"]).unwrap_or_default();

    review["response"] = if meta::kind(&review) == "ConversionReview" {
        let version = meta::str_at(&request, &["desiredAPIVersion"]);
        let objects: Value = meta::list_at(&request, &["objects"]).iter().map(|each| convert(each, version)).collect();
        json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": objects})
    } else {
        json!({"uid": request["uid"], "allowed": true, "warnings": [summary(&request)]})
    };
    Ok(Response::builder().header(header::CONTENT_TYPE, JSON).body(review.to_string())?)
}

fn convert(object: &Value, api_version: &str) -> Value {
    let field = |api_version: &str| size_field(api_version.rsplit('/').next().unwrap_or_default());
    let mut converted = object.clone();
    converted["apiVersion"] = api_version.into();
    // During an apply, upstream may send an object without metadata, and rejects a response without it.
    meta::metadata_mut(&mut converted);
    if let Some(size) = meta::remove(&mut converted, &["spec", field(meta::api_version(object))]) {
        converted["spec"][field(api_version)] = size;
    }
    converted
}

/// What an admission request shows, without the values that each server chooses.
fn summary(request: &Value) -> String {
    let object = &request["object"];
    let set =
        ["/metadata/namespace", "/metadata/uid", "/metadata/creationTimestamp", "/spec/clusterIP", "/spec/ipFamilies"];
    let set: Vec<&str> =
        set.into_iter().filter(|field| object.pointer(field).is_some_and(|is| !is.is_null())).collect();

    let [operation, subresource, name] = ["operation", "subResource", "name"].map(|key| meta::str_at(request, &[key]));
    let (version, kind) = (meta::api_version(object), meta::kind(object));
    let options = meta::kind(&request["options"]);
    format!(
        "saw {operation} {name}/{subresource}, {version} {kind}, {options}, dry run {}: {}",
        request["dryRun"],
        set.join(" ")
    )
}
