//! Paths that are no resources: health, metrics, version, flags and status, discovery, OpenAPI, elections.

mod control_plane;
mod discovery;
mod health;
mod leaderships;
mod openapi;
mod zpages;

pub use control_plane::ControlPlane;
pub use health::health;
pub use leaderships::{election_of, leadership};
pub use openapi::LastDocument;
pub use zpages::Zpages;

use crate::app::App;
use crate::cluster_version;
use crate::http::{InboundBody, Reply, bytes_reply, json_reply};
use discovery::Discovery;
use http::{Method, Request, StatusCode};
use serde_json::json;
use std::sync::Arc;
use xebec_api::Status;
use xebec_apiserver_core::request::RequestInfo;

/// Prometheus 3 rejects a scrape whose content type has no version.
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";
/// Paths listed at the root.
const ROOT_PATHS: &[&str] = &[
    "/.well-known/openid-configuration",
    "/api",
    "/api/v1",
    "/apis",
    "/apis/",
    "/healthz",
    "/healthz/etcd",
    "/healthz/ping",
    "/livez",
    "/livez/ping",
    "/metrics",
    "/metrics/slis",
    "/openapi/v2",
    "/openapi/v3",
    "/openapi/v3/",
    "/openid/v1/jwks",
    "/readyz",
    "/readyz/etcd",
    "/readyz/ping",
    "/version",
];

/// Serves an authorized request for a path.
pub async fn serve(app: &Arc<App>, request: &Request<InboundBody>, info: &RequestInfo) -> Result<Reply, Status> {
    if info.path == cluster_version::PATH {
        return cluster_version::serve(app, request.method(), request.uri().query().unwrap_or_default()).await;
    }
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return Err(Status::method_not_allowed());
    }

    let headers = request.headers();
    let path = info.path.trim_end_matches('/');
    if let Some(reply) = app.authenticator.discovery_document(path).await? {
        return Ok(reply);
    }

    match path {
        "" => Ok(root(app, &Discovery::now(app).await?)),
        "/version" => Ok(version(app)),
        control_plane::PATH => app.settings.control_plane.serve(&app.objects.store.timeouts).await,
        zpages::FLAGZ if zpages::paths(app).contains(&zpages::FLAGZ) => zpages::flagz(app, headers),
        zpages::STATUSZ if zpages::paths(app).contains(&zpages::STATUSZ) => zpages::statusz(app, headers),
        "/metrics" => metrics(app),
        "/metrics/slis" => Ok(health::slis(app).await),
        "/api" | "/apis" => Discovery::now(app).await?.groups(path, headers),
        "/openapi/v2" => openapi::v2(app, headers).await,
        "/openapi/v3" => openapi::v3_index(app).await,
        _ => {
            if let Some(group_version) = path.strip_prefix("/openapi/v3/") {
                return openapi::v3(app, headers, group_version, request.uri().query().unwrap_or_default()).await;
            }
            Discovery::now(app).await?.resources_of(path, headers)
        }
    }
}

fn root(app: &App, discovery: &Discovery) -> Reply {
    let mut paths: Vec<String> = ROOT_PATHS.iter().map(|path| (*path).to_owned()).collect();
    paths.extend(zpages::paths(app).into_iter().map(str::to_owned));
    paths.extend(discovery.paths());
    paths.sort();
    json_reply(StatusCode::OK, &json!({"paths": paths}))
}

fn version(app: &App) -> Reply {
    // Clients expect Go's names.
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };

    let release = app.objects.registry.features().release;
    let minor = release.minor().to_string();
    let compatible = app.settings.version.min_compatibility_minor(release).to_string();
    let version = json!({
        "major": "1", "minor": minor, "emulationMajor": "1", "emulationMinor": minor,
        "minCompatibilityMajor": "1", "minCompatibilityMinor": compatible,
        "gitVersion": release.git_version(), "gitCommit": "", "gitTreeState": "clean", "buildDate": "2026-11-21T00:00:00Z",
        "goVersion": "", "compiler": "rustc", "platform": format!("linux/{architecture}"),
    });
    json_reply(StatusCode::OK, &version)
}

fn metrics(app: &App) -> Result<Reply, Status> {
    app.metrics.set_release(app.objects.registry.features().release);
    app.metrics.set_flow_control(app.fairness.usage(), app.fairness.nominal_seats());
    let caches =
        app.objects.caches.sizes().into_iter().map(|(prefix, size)| (prefix.clone(), resource_of(&prefix), size));
    let text = app.metrics.render(caches).map_err(|error| Status::internal_error(&error.to_string()))?;
    Ok(bytes_reply(StatusCode::OK, METRICS_CONTENT_TYPE, text))
}

/// The resource whose keys have this prefix: `/registry/pods/`, or `/registry/example.com/widgets/`.
fn resource_of(prefix: &str) -> String {
    let mut segments = prefix.trim_end_matches('/').rsplit('/');
    match (segments.next().unwrap_or_default(), segments.next()) {
        ("minions", _) => "nodes".to_owned(),
        ("specs", Some("services")) => "services".to_owned(),
        ("controllers", _) => "replicationcontrollers".to_owned(),
        (plural, Some(group)) if group.contains('.') => format!("{plural}.{group}"),
        (plural, _) => plural.to_owned(),
    }
}
