//! ComponentStatuses, computed on each request from the store's health and the leader election Leases.

use super::read::Listed;
use super::{list_body, respond};
use crate::cache::Entry;
use crate::http::{Reply, options_status};
use crate::request::ResourceRequest;
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Map, Value};
use std::sync::Arc;
use xebec_api::{Status, meta};
use xebec_apiserver_core::components::{ELECTED, of_lease, of_store};
use xebec_apiserver_core::request::{ListOptions, Verb};

/// GET of one, or of all.
pub async fn read(request: &ResourceRequest) -> Result<Reply, Status> {
    let (all, revision) = probe_components(request).await;
    if request.info.verb == Verb::Get {
        let found = all.iter().find(|component| meta::name(component) == request.info.name);
        let found = found.ok_or_else(|| Status::not_found(&request.served.descriptor.resource, &request.info.name))?;
        return respond::object(request, StatusCode::OK, found);
    }

    let options = ListOptions::parse(&request.query, false).map_err(options_status)?;
    let filter = request.filter(&options)?;
    let entries = all.iter().map(|component| (meta::name(component), Arc::new(entry(request, component, revision))));
    let entries = entries.filter(|(name, entry)| filter(name, entry)).map(|(_, entry)| entry).collect();
    list_body::list(request, Listed { entries, revision, rest: String::new(), remaining: None })
}

/// Every component, by name, and the revision at which the store was asked (0: it did not respond).
async fn probe_components(request: &ResourceRequest) -> (Vec<Value>, i64) {
    let objects = &request.objects;
    let revision = objects.store.current_revision().await.ok();

    let mut all = vec![of_store(revision.is_some())];
    for (name, lease) in ELECTED {
        let found = objects.live("coordination.k8s.io", "leases", "kube-system", lease).await;
        let found = found.ok().flatten().map(|(lease, _)| lease);
        all.push(of_lease(name, found.as_ref(), request.ctx.now));
    }

    all.sort_by(|a, b| meta::name(a).cmp(meta::name(b)));
    (all, revision.unwrap_or(0))
}

fn entry(request: &ResourceRequest, component: &Value, revision: i64) -> Entry {
    let json = Bytes::from(component.to_string());
    Entry::new(revision, Map::new(), request.served.fields(component), json)
}
