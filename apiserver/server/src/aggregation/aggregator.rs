//! The routing table: which group versions are served by aggregated servers.

use super::{API_SERVICES, AggregationFlags, Backend, monitor};
use crate::Error;
use crate::egress::Egress;
use crate::registry::Registry;
use crate::storage::Pipeline;
use rustls::ClientConfig;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use xebec_api::{Status, meta};
use xebec_apiserver_core::aggregation::registration::may_be_remote;
use xebec_apiserver_core::request::RequestInfo;

/// Longest wait of a request for the APIServices to be read at start-up.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(3);
/// Time of one wait for the cache to fill.
const FILL_WAIT: Duration = Duration::from_secs(5);

/// Backends by `group/version`.
pub type Backends = Arc<BTreeMap<String, Arc<Backend>>>;

/// The aggregated servers.
pub struct Aggregator {
    proxy_client: Arc<ClientConfig>,
    /// `None` until the APIServices have been read.
    backends: watch::Sender<Option<Backends>>,
}

impl Aggregator {
    /// An aggregator that knows no APIService yet.
    ///
    /// # Errors
    /// The proxy client certificate cannot be read.
    pub fn new(flags: &AggregationFlags) -> Result<Self, Error> {
        Ok(Self { proxy_client: flags.proxy_client()?, backends: watch::Sender::new(None) })
    }

    /// The backend of a path at or below `/apis/{group}/{version}` or `/openapi/v3/apis/{group}/{version}`, as far as the
    /// APIServices have been read.
    pub fn backend(&self, path: &str) -> Option<Arc<Backend>> {
        let key = group_version(path)?;
        self.backends.borrow().as_ref()?.get(key).cloned()
    }

    /// The backend of a request. At start-up, a request for a group that is not built in waits for the APIServices.
    ///
    /// # Errors
    /// As [`Self::backends`].
    pub async fn route(&self, registry: &Registry, info: &RequestInfo) -> Result<Option<Arc<Backend>>, Status> {
        let is_read = self.backends.borrow().is_some();
        let is_built_in = || registry.find(&info.api_group, &info.api_version, &info.resource).is_some();
        if !is_read && group_version(&info.path).is_some() && !is_built_in() {
            self.backends().await?;
        }
        Ok(self.backend(&info.path))
    }

    /// All backends.
    ///
    /// # Errors
    /// 503 while the APIServices have not been read: a client would take a 404, or a group missing from discovery, to mean
    /// that the objects are gone.
    pub async fn backends(&self) -> Result<Backends, Status> {
        let mut changes = self.backends.subscribe();
        let read = tokio::time::timeout(SYNC_WAIT_MAX, changes.wait_for(Option::is_some)).await;
        read.ok().and_then(|backends| backends.ok()?.clone()).ok_or_else(|| {
            Status::service_unavailable("the server has not read the APIServices yet").with_retry_after_seconds(1)
        })
    }
}

fn group_version(path: &str) -> Option<&str> {
    let path = path.strip_prefix("/openapi/v3").unwrap_or(path);
    let rest = path.trim_start_matches('/').strip_prefix("apis/")?;
    Some(&rest[..rest.match_indices('/').nth(1).map_or(rest.len(), |(at, _)| at)])
}

/// Keeps the routing table in line with the APIServices, with a monitor for each backend.
pub async fn follow_api_services(aggregator: Arc<Aggregator>, pipeline: Arc<Pipeline>, egress: Egress) {
    let Some(served) = pipeline.objects.registry.preferred(API_SERVICES.0, API_SERVICES.1) else { return };
    let cache = pipeline.objects.cache(served);
    while !cache.wait(1, FILL_WAIT).await {}

    let mut monitored: HashMap<String, (Arc<Backend>, AbortOnDropHandle<()>)> = HashMap::new();
    loop {
        let (snapshot, _, mut cursor) = cache.snapshot_and_cursor();
        let mut previous = std::mem::take(&mut monitored);
        for api_service in snapshot.values().map(|entry| entry.value()) {
            let spec = &api_service["spec"];
            let group = meta::str_at(spec, &["group"]);
            let version = meta::str_at(spec, &["version"]);
            if !spec["service"].is_object() || !may_be_remote(group) {
                continue;
            }

            let key = format!("{group}/{version}");
            let kept = previous.remove(&key).filter(|(backend, _)| backend.update(&api_service));
            let running = kept.unwrap_or_else(|| {
                let backend = Arc::new(Backend::new(api_service, &aggregator.proxy_client));
                let task = tokio::spawn(monitor::run(Arc::clone(&pipeline), egress.clone(), Arc::clone(&backend)));
                (backend, AbortOnDropHandle::new(task))
            });
            monitored.insert(key, running);
        }
        // Stops the monitors of the APIServices that are gone.
        drop(previous);
        drop(snapshot);

        let backends = monitored.iter().map(|(key, (backend, _))| (key.clone(), Arc::clone(backend)));
        aggregator.backends.send_replace(Some(Arc::new(backends.collect())));
        cursor.changed().await;
    }
}
