//! Paths that are no resources: health, metrics, versions, flags and status, discovery, OpenAPI, elections.

mod control_plane;
mod discovery;
mod health;
mod kubernetes_version;
mod leaderships;
mod openapi;
mod self_check;
mod zpages;

pub use health::health;
pub use leaderships::{election_of, leadership};

use crate::Error;
use crate::app::App;
use crate::flags::Flags;
use crate::http::{InboundBody, Reply, bytes_reply, json_reply};
use control_plane::ControlPlane;
use discovery::Discovery;
use http::{Method, Request, StatusCode};
use openapi::LastDocument;
use self_check::SelfCheck;
use serde_json::json;
use xebec_api::Status;
use xebec_apiserver_core::cluster_version::published_features;
use xebec_apiserver_core::request::RequestInfo;
use zpages::Zpages;

/// Well below the timeout of a scrape.
const STORAGE_SIZE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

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

/// What only these paths keep between requests.
pub struct Pages {
    control_plane: ControlPlane,
    openapi: LastDocument,
    self_check: SelfCheck,
    zpages: Zpages,
}

impl Pages {
    /// Opens no connection yet.
    ///
    /// # Errors
    /// The flags name no serving certificate.
    pub fn new(flags: &Flags) -> Result<Self, Error> {
        let zpages = Zpages::new(flags);
        let tls_cert_file = flags.serving.cert_file(&flags.tls_cert_file)?;
        let control_plane = ControlPlane::new(&Flags { tls_cert_file, ..flags.clone() });
        Ok(Self { control_plane, openapi: LastDocument::default(), self_check: SelfCheck::new(flags), zpages })
    }
}

/// Serves an authorized request for a path.
pub async fn serve(
    app: &App,
    pages: &Pages,
    request: &Request<InboundBody>,
    info: &RequestInfo,
) -> Result<Reply, Status> {
    if info.path == kubernetes_version::PATH {
        return kubernetes_version::serve(app, request.method(), request.uri().query().unwrap_or_default()).await;
    }
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return Err(Status::method_not_allowed());
    }

    let headers = request.headers();
    let path = info.path.trim_end_matches('/');
    if let Some(reply) = app.authenticator.discovery_document(path).await? {
        return Ok(reply);
    }

    let objects = &app.objects;
    let features = || objects.registry.features();
    let discovery = || Discovery::now(objects, &app.aggregator, app.settings.address);
    match path {
        "" => Ok(root(app, &discovery().await?)),
        "/version" => Ok(version(app)),
        xebec_client::features::PATH => {
            // From the store: a new leader, or one that is about to evict, must not be told what was true seconds ago.
            app.cluster_version.refresh().await?;
            Ok(json_reply(StatusCode::OK, &published_features(features())))
        }
        xebec_pki::REVOKED_CLIENTS_PATH => {
            // From the store: a server that is cut off must not replace a node's list by an older one.
            app.authenticator.revocations.refresh(objects).await?;
            Ok(json_reply(StatusCode::OK, &json!(app.authenticator.revocations.list())))
        }
        control_plane::PATH => pages.control_plane.serve(&objects.store.timeouts).await,
        self_check::PATH => Box::pin(pages.self_check.serve(app)).await,
        zpages::FLAGZ if zpages::paths(features()).contains(&zpages::FLAGZ) => {
            pages.zpages.flagz(&app.cluster_version.flags, features().release, headers)
        }
        zpages::STATUSZ if zpages::paths(features()).contains(&zpages::STATUSZ) => {
            pages.zpages.statusz(features(), headers)
        }
        "/metrics" => Ok(metrics(app).await),
        "/metrics/slis" => Ok(health::slis(app).await),
        "/api" | "/apis" => discovery().await?.groups(path, headers),
        "/openapi/v2" => openapi::v2(objects, &app.aggregator, &pages.openapi, headers).await,
        "/openapi/v3" => openapi::v3_index(objects, &app.aggregator).await,
        _ => {
            if let Some(group_version) = path.strip_prefix("/openapi/v3/") {
                let query = request.uri().query().unwrap_or_default();
                return openapi::v3(objects, &pages.openapi, headers, group_version, query).await;
            }
            discovery().await?.resources_of(path, headers)
        }
    }
}

fn root(app: &App, discovery: &Discovery) -> Reply {
    let mut paths: Vec<String> = ROOT_PATHS.iter().map(|path| (*path).to_owned()).collect();
    paths.extend(zpages::paths(app.objects.registry.features()).into_iter().map(str::to_owned));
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
    let compatible = app.cluster_version.flags.min_compatibility_minor(release).to_string();
    let version = json!({
        "major": "1", "minor": minor, "emulationMajor": "1", "emulationMinor": minor,
        "minCompatibilityMajor": "1", "minCompatibilityMinor": compatible,
        "gitVersion": release.git_version(), "gitCommit": "", "gitTreeState": "clean", "buildDate": "2026-11-21T00:00:00Z",
        "goVersion": "", "compiler": "rustc", "platform": format!("linux/{architecture}"),
    });
    json_reply(StatusCode::OK, &version)
}

/// Empty while the store does not respond, which is when the other metrics matter most.
async fn storage_size(app: &App) -> String {
    let Ok(Ok(bytes)) = tokio::time::timeout(STORAGE_SIZE_TIMEOUT, app.objects.store.size_bytes()).await else {
        return String::new();
    };

    let name = "apiserver_storage_size_bytes";
    xebec_metrics::text::header(name, "gauge", "Size of a store member's database.")
        + &xebec_metrics::text::sample(name, &[("storage_cluster_id", "etcd-0")], bytes)
}

async fn metrics(app: &App) -> Reply {
    let further = storage_size(app).await + &crate::admission::encode_step_metrics();
    if let Some(journal) = &app.journal {
        journal.update_metrics();
    }
    app.metrics.set_release(app.objects.registry.features().release);
    app.metrics.set_flow_control(app.fairness.usage(), app.fairness.nominal_seats());
    let caches =
        app.objects.caches.sizes().into_iter().map(|(prefix, size)| (prefix.clone(), resource_of(&prefix), size));
    bytes_reply(StatusCode::OK, METRICS_CONTENT_TYPE, app.metrics.render(caches) + &further)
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
