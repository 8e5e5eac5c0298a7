//! The monitor of one aggregated server: checks its availability, records that in the APIService, and fetches its discovery and
//! OpenAPI documents.

use super::backend::{IdentityError, identity};
use super::{API_SERVICES, Backend};
use crate::cache::{Cursor, Event};
use crate::egress::{ClientConfigError, Egress, EgressError, WebhookClient};
use crate::storage::{Pipeline, update_status};
use bytes::Bytes;
use http::header::{ACCEPT, ETAG, IF_NONE_MATCH};
use http::{HeaderValue, Request, Response, StatusCode};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use xebec_api::{Status, meta, time};
use xebec_apiserver_core::aggregation::availability::{Availability, check_service};
use xebec_apiserver_core::aggregation::error::DocumentError;
use xebec_apiserver_core::aggregation::{discovery, openapi};
use xebec_apiserver_core::{SYSTEM_MASTERS, User};

/// Interval of checks while they pass.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after the first failed check, doubled with each further one up to [`CHECK_INTERVAL`]; also the shortest pause.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Requests of one check: a Service may have one endpoint that is gone and others that work.
const CHECK_ATTEMPTS: usize = 2;
/// Interval of OpenAPI requests.
const OPENAPI_INTERVAL: Duration = Duration::from_secs(60);
/// Time for one request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Largest discovery document and OpenAPI v3 index, in bytes.
const DISCOVERY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Largest OpenAPI v2 document, in bytes.
const OPENAPI_BYTES_MAX: usize = 16 * 1024 * 1024;

static UNAVAILABLE: xebec_metrics::Gauge =
    xebec_metrics::Gauge::new("aggregator_unavailable_apiservice", "1 while an APIService is unavailable");
static OUTAGES: xebec_metrics::Counter = xebec_metrics::Counter::new(
    "aggregator_unavailable_apiservice_total",
    "Times that an APIService became unavailable",
);

/// Why a document could not be fetched from an aggregated server.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{0}")]
    Config(Arc<ClientConfigError>),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Unreachable(#[from] EgressError),
    #[error("bad status: {0}")]
    Status(u16),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Document(DocumentError),
    #[error(transparent)]
    Panic(#[from] tokio::task::JoinError),
}

struct Monitor {
    pipeline: Arc<Pipeline>,
    backend: Arc<Backend>,
    client: Result<WebhookClient, Arc<ClientConfigError>>,
    became_available: Notify,
}

/// Monitors `backend` until the task is aborted.
pub(super) async fn run(pipeline: Arc<Pipeline>, egress: Egress, backend: Arc<Backend>) {
    let client = backend.tls.clone().map(|config| {
        WebhookClient::new(&egress, format!("https://{}", backend.authority()), Some(backend.service.clone()), config)
    });
    let monitor = Monitor { pipeline, backend, client, became_available: Notify::new() };
    tokio::join!(monitor.follow_availability(), monitor.follow_openapi());
}

impl Drop for Monitor {
    fn drop(&mut self) {
        UNAVAILABLE.remove(&[("name", meta::name(&self.backend.api_service.lock()))]);
    }
}

impl Monitor {
    async fn follow_availability(&self) {
        let mut retry_pause = RETRY_PAUSE_MIN;
        loop {
            let service_changed = self.service_changed();
            let passed = match self.check().await {
                Ok(availability) => self.record(&availability).await && availability.is_available,
                Err(status) => {
                    tracing::warn!(api = %self.backend.served, error = status.message, "failed to look up an APIService's Service");
                    false
                }
            };

            let pause = if passed { CHECK_INTERVAL } else { retry_pause };
            retry_pause = if passed { RETRY_PAUSE_MIN } else { (retry_pause * 2).min(CHECK_INTERVAL) };
            tokio::time::sleep(RETRY_PAUSE_MIN).await;
            tokio::select! {
                () = tokio::time::sleep(pause - RETRY_PAUSE_MIN) => {}
                () = self.backend.recheck.notified() => {}
                () = service_changed => retry_pause = RETRY_PAUSE_MIN,
            }
        }
    }

    /// Completes at the first change, after this call, of the Service or its EndpointSlices.
    fn service_changed(&self) -> impl Future<Output = ()> + use<> {
        let objects = &self.pipeline.objects;
        let cursor =
            |group, resource| Some(objects.cache(objects.registry.preferred(group, resource)?).snapshot_and_cursor().2);
        let services = cursor("", "services");
        let slices = cursor("discovery.k8s.io", "endpointslices");
        let service = self.backend.service.clone();

        async move {
            let name_of =
                |event: &Event| event.key.strip_prefix(&service.namespace)?.strip_prefix('/').map(str::to_owned);
            let is_service = |event: &Event| name_of(event).is_some_and(|name| name == service.name);
            let is_slice = |event: &Event| {
                let mut versions = event.current.iter().chain(&event.previous);
                name_of(event).is_some()
                    && versions.any(|slice| {
                        slice.labels.get("kubernetes.io/service-name").is_some_and(|name| *name == *service.name)
                    })
            };

            tokio::select! {
                () = first_event(services, is_service) => {}
                () = first_event(slices, is_slice) => {}
            }
        }
    }

    /// Checks the Service and requests the discovery document.
    async fn check(&self) -> Result<Availability, Status> {
        let objects = &self.pipeline.objects;
        let backend = &self.backend;
        let service = objects.cached("", "services", &backend.service.namespace, &backend.service.name).await?;
        let slices = objects.cached_slices(&backend.service.namespace, &backend.service.name).await?;
        let checked = check_service(&backend.api_service.lock()["spec"]["service"], service.as_ref(), &slices);
        let document = match checked {
            Ok(()) => self.discovery_document().await,
            Err(unavailable) => Err(unavailable),
        };
        let resources = document.as_ref().ok().map(|body| discovery::parse_resources(&backend.served, body));

        let mut observed = backend.observed.lock();
        if document.is_ok() && !observed.is_available {
            self.became_available.notify_one();
        }
        observed.is_available = document.is_ok();
        observed.is_current = matches!(resources, Some(Ok(_)));
        match resources {
            Some(Ok(resources)) => observed.resources = Arc::new(resources),
            Some(Err(error)) => {
                let error = error.to_string();
                tracing::warn!(api = %backend.served, error, "failed to parse an aggregated server's discovery")
            }
            None => {}
        }
        Ok(document.err().unwrap_or_else(Availability::passed))
    }

    async fn discovery_document(&self) -> Result<Bytes, Availability> {
        let path = format!("/apis/{}", self.backend.served);
        let mut failure = String::new();
        for _ in 0..CHECK_ATTEMPTS {
            failure = match self.get(&path, None, DISCOVERY_BYTES_MAX).await {
                Ok(response) if response.status().is_success() => return Ok(response.into_body()),
                Ok(response) => format!("bad status: {}", response.status().as_u16()),
                Err(error) => error.to_string(),
            };
        }
        Err(Availability::failed_discovery(&format!("https://{}{path}", self.backend.authority()), &failure))
    }

    /// Writes the `Available` condition if it has changed; `false` if that failed.
    async fn record(&self, availability: &Availability) -> bool {
        let known = self.backend.api_service.lock().clone();
        UNAVAILABLE.set(&[("name", meta::name(&known))], f64::from(!availability.is_available));
        if availability.is_recorded(&known) {
            return true;
        }

        if !availability.is_available {
            OUTAGES.inc(&[("name", meta::name(&known)), ("reason", availability.reason)]);
        }

        let with_condition = |stored: &Value| {
            let mut new = (stored["spec"] == known["spec"]).then(|| stored.clone())?;
            availability.record(&mut new, &time::format_time(jiff::Timestamp::now()));
            Some(new)
        };

        let name = meta::name(&known);
        let Availability { is_available, reason, message } = availability;
        let written = update_status(&self.pipeline, API_SERVICES.0, API_SERVICES.1, &known, with_condition).await;
        match &written {
            Ok(()) => tracing::info!(name, is_available, reason, detail = message, "APIService availability changed"),
            Err(status) => tracing::warn!(name, error = status.message, "failed to update an APIService's status"),
        }
        written.is_ok()
    }

    async fn follow_openapi(&self) {
        let mut etag = None;
        loop {
            tokio::select! {
                () = self.became_available.notified() => {}
                () = tokio::time::sleep(OPENAPI_INTERVAL) => {}
            }
            if !self.backend.observed().is_available {
                continue;
            }

            for error in [self.fetch_v3_index().await.err(), self.fetch_v2(&mut etag).await.err()].into_iter().flatten()
            {
                tracing::warn!(api = %self.backend.served, %error, "failed to fetch an aggregated server's OpenAPI");
            }
        }
    }

    async fn fetch_v3_index(&self) -> Result<(), FetchError> {
        let index = parse(&self.get("/openapi/v3", None, DISCOVERY_BYTES_MAX).await?)?;
        self.backend.observed.lock().openapi_v3_hash =
            index.and_then(|index| openapi::v3_hash(&self.backend.served, &index));
        Ok(())
    }

    async fn fetch_v2(&self, etag: &mut Option<HeaderValue>) -> Result<(), FetchError> {
        let response = self.get("/openapi/v2", etag.clone(), OPENAPI_BYTES_MAX).await?;
        if response.status() == StatusCode::NOT_MODIFIED {
            return Ok(());
        }

        let served = self.backend.served.clone();
        let new_etag = response.headers().get(ETAG).cloned();
        let share = move || -> Result<Option<Value>, FetchError> {
            let Some(document) = parse(&response)? else { return Ok(None) };
            openapi::extract_v2(&served, &document).map(Some).map_err(FetchError::Document)
        };
        let share = tokio::task::spawn_blocking(share).await??;

        self.backend.observed.lock().openapi_v2 = share.map(|share| Bytes::from(share.to_string()));
        *etag = new_etag;
        Ok(())
    }

    /// A GET as `system:kube-aggregator`, upstream's identity for these requests.
    async fn get(
        &self,
        path: &str,
        etag: Option<HeaderValue>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, FetchError> {
        let request =
            Request::get(format!("https://{}{path}", self.backend.authority())).header(ACCEPT, "application/json");
        let mut request = request.body(Bytes::new())?;
        request.headers_mut().extend(identity(&User::new("system:kube-aggregator", &[SYSTEM_MASTERS]))?);
        request.headers_mut().extend(etag.map(|etag| (IF_NONE_MATCH, etag)));

        let client = self.client.as_ref().map_err(|error| FetchError::Config(Arc::clone(error)))?;
        client.send(request, TIMEOUT, bytes_max).await.map_err(FetchError::from)
    }
}

/// An OpenAPI document; `None` if the server has none.
fn parse(response: &Response<Bytes>) -> Result<Option<Value>, FetchError> {
    match response.status() {
        StatusCode::OK => serde_json::from_slice(response.body()).map(Some).map_err(FetchError::from),
        StatusCode::NOT_FOUND => Ok(None),
        status => Err(FetchError::Status(status.as_u16())),
    }
}

/// Completes at an event that `is_wanted`, or when events were missed.
async fn first_event(cursor: Option<Cursor>, is_wanted: impl Fn(&Event) -> bool) {
    let Some(mut cursor) = cursor else { return };
    while cursor.next().await.is_ok_and(|batch| !batch.events.iter().any(|event| is_wanted(event))) {}
}
