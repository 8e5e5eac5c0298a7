//! GET and LIST of NodeMetrics and PodMetrics.

use super::Summaries;
use super::versions::resources;
use crate::api_resource::ApiResource;
use crate::cache::Entry;
use crate::egress::Egress;
use crate::http::{Exchange, Reply, chunked_reply, negotiation_status, options_status};
use crate::objects::Objects;
use crate::request::include_object;
use bytes::Bytes;
use http::HeaderMap;
use http::header::ACCEPT;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use xebec_api::selector::{FieldSelector, LabelSelector};
use xebec_api::{GroupResource, Status, meta};
use xebec_apiserver_core::fields;
use xebec_apiserver_core::request::{ListOptions, MediaType, Transform, Verb, negotiate_output};
use xebec_apiserver_core::resource_metrics::{GROUP, Metrics, column_definitions};
use xebec_apiserver_core::table::{IncludeObject, partial_metadata};

/// Longest wait for the cache of nodes or pods to fill.
const FILL_WAIT: Duration = Duration::from_secs(3);

/// Serves an authorized request for one of the API's resources.
pub async fn serve(
    objects: &Objects,
    summaries: &Summaries,
    egress: &Egress,
    exchange: &Exchange,
    headers: &HeaderMap,
) -> Result<Reply, Status> {
    let info = &exchange.info;
    let found =
        resources(&info.api_version).into_iter().find(|api| api.plural == info.resource && info.subresource.is_empty());
    let api = found.ok_or_else(Status::path_not_found)?;
    info.check_route(api.namespaced)?;

    let resource = GroupResource::new(GROUP, &*api.plural);
    if !matches!(info.verb, Verb::Get | Verb::List) {
        return Err(Status::method_not_supported(&resource, info.verb.as_str()));
    }

    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let wanted = negotiate_output(accept, None, "", true).map_err(negotiation_status)?;
    if wanted.media == MediaType::Protobuf && !accept.contains("application/json") && !accept.contains("*/*") {
        return Err(Status::not_acceptable(&["application/json", "application/yaml"]));
    }

    let metrics = measure(summaries, egress, &select(objects, exchange, &api).await?, api.namespaced).await;
    if info.verb == Verb::Get && metrics.is_empty() {
        let name = if api.namespaced { format!("{}/{}", info.namespace, info.name) } else { info.name.clone() };
        return Err(Status::not_found(&resource, &name));
    }

    let body = render(exchange, &api, wanted.transform, metrics);
    let (media, text) = match wanted.media {
        MediaType::Yaml => (
            MediaType::Yaml,
            serde_saphyr::to_string(&body).map_err(|error| Status::internal_error(&error.to_string()))?,
        ),
        _ => (MediaType::Json, body.to_string()),
    };
    Ok(chunked_reply(headers, media.as_str(), std::iter::once(Bytes::from(text))))
}

/// The nodes or pods that the request selects.
async fn select(objects: &Objects, exchange: &Exchange, api: &ApiResource) -> Result<Vec<Arc<Entry>>, Status> {
    let Exchange { info, query, .. } = exchange;
    let options = ListOptions::parse(query, false).map_err(options_status)?;
    let labels =
        LabelSelector::parse(&options.label_selector).map_err(|error| Status::bad_request(error.to_string()))?;
    let selector =
        FieldSelector::parse(&options.field_selector).map_err(|error| Status::bad_request(error.to_string()))?;
    fields::check(&selector, GROUP, &api.version, &api.kind, None).map_err(Status::bad_request)?;

    let served = objects.registry.preferred("", &api.plural).ok_or_else(Status::path_not_found)?;
    let cache = objects.cache(served);
    if !cache.wait(1, FILL_WAIT).await {
        return Err(Status::service_unavailable("the cache is not filled yet").with_retry_after_seconds(1));
    }

    let prefix = served.local_prefix(&info.namespace);
    let (snapshot, _) = cache.snapshot();
    let range = snapshot.range(Arc::<str>::from(prefix.as_str())..).take_while(|(key, _)| key.starts_with(&prefix));
    let is_selected = |entry: &&Arc<Entry>| {
        let field = |name: &str| entry.field(name);
        (info.name.is_empty() || field("metadata.name") == Some(&info.name))
            && labels.matches(Some(&entry.labels))
            && selector.matches(field)
    };
    Ok(range.map(|(_, entry)| entry).filter(is_selected).cloned().collect())
}

/// The metrics of those that have any. A pod's come only from its own node, so that no kubelet speaks for another.
async fn measure(summaries: &Summaries, egress: &Egress, subjects: &[Arc<Entry>], are_pods: bool) -> Vec<Metrics> {
    let field = if are_pods { "spec.nodeName" } else { "metadata.name" };
    let node_of = |entry: &Arc<Entry>| entry.field(field).map(str::to_owned);
    let nodes = subjects.iter().filter_map(node_of).collect();
    let summaries = summaries.of(egress, nodes).await;

    let one = |entry: &Arc<Entry>| {
        let summary = summaries.get(&node_of(entry)?)?;
        if are_pods { summary.pod(&entry.value()) } else { summary.node(&entry.value()) }
    };
    subjects.iter().filter_map(one).collect()
}

fn render(exchange: &Exchange, api: &ApiResource, transform: Transform, mut metrics: Vec<Metrics>) -> Value {
    let own_version = format!("{GROUP}/{}", api.version);
    for one in &mut metrics {
        one.object["apiVersion"] = own_version.as_str().into();
    }

    let (api_version, kind, mut items): (String, &str, Vec<Value>) = match transform {
        Transform::None => (own_version, &api.kind, metrics.into_iter().map(|one| one.object).collect()),
        Transform::PartialMetadata { version } => {
            let items = metrics.iter().map(|one| partial_metadata(&one.object, version));
            (format!("meta.k8s.io/{version}"), "PartialObjectMetadata", items.collect())
        }
        Transform::Table { version } => {
            let row = |Metrics { object, cells }| match include_object(&exchange.query) {
                IncludeObject::None => json!({"cells": cells}),
                IncludeObject::Metadata => json!({"cells": cells, "object": partial_metadata(&object, version)}),
                IncludeObject::Object => json!({"cells": cells, "object": object}),
            };
            return json!({"apiVersion": format!("meta.k8s.io/{version}"), "kind": "Table", "metadata": {},
                "columnDefinitions": column_definitions(), "rows": metrics.into_iter().map(row).collect::<Value>()});
        }
    };

    if exchange.info.verb == Verb::Get {
        return items.pop().unwrap_or_default();
    }
    let mut list = json!({"apiVersion": api_version, "kind": format!("{kind}List"), "metadata": {}});
    meta::set(&mut list, &["items"], items.into());
    list
}
