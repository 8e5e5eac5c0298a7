//! Why a pod has no node yet, node by node.

use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use crate::{
    client::{ApiError, Selection},
    model::{
        health::condition,
        scheduling::{Cluster, Explanation, PlacedPod},
        text::plain,
        url::ObjectRef,
    },
    pages::{
        view::{View, if_permitted},
        widgets::{card, link, pager, paging, table},
    },
};

const PAGE_NODES: usize = 25;

pub async fn reasons(view: &View, pod: &Value) -> Result<Html, ApiError> {
    let gates: Vec<String> =
        meta::list_at(pod, &["spec", "schedulingGates"]).iter().map(|gate| plain(&gate["name"])).collect();
    let message = condition(pod, "PodScheduled")["message"].as_str();
    let content = html! {
        p.notice.warning { (message.unwrap_or("No scheduler has reported on this pod yet.")) }
        @if !gates.is_empty() {
            p { "These scheduling gates must be removed first: " (gates.join(", ")) }
        } @else { @match explain(view, pod).await? {
            None => p.muted { "To see the reason for each node, you need to list nodes and the pods of all namespaces." },
            Some(explanation) => (by_node(view, pod, &explanation)),
        } }
    };
    Ok(card("Why this pod waits", content))
}

fn by_node(view: &View, pod: &Value, explanation: &Explanation) -> Html {
    let node = |name: &str| link(&ObjectRef::new("nodes", "", name));
    let rejections = match explanation {
        Explanation::Fits(name) => {
            return html! { p { "The pod fits " (node(name)) " now, and waits for the scheduler " code { (plain(&pod["spec"]["schedulerName"])) } "." } };
        }
        Explanation::Unfit(rejections) => rejections,
    };

    let paging = paging(view, rejections.len(), PAGE_NODES);
    let rows = html! {
        @for rejection in &rejections[paging.range.clone()] {
            tr {
                td { (node(&rejection.node)) }
                td.wrap { @for (_, reason) in &rejection.reasons { div { (reason) } } }
                td.muted { @if let Some((plugin, _)) = rejection.reasons.first() { (plugin) } }
            }
        }
    };
    html! { @if !rejections.is_empty() { (table(&["Node", "Reason", "Plugin"], rows)) (pager(view, &paging)) } }
}

/// `None` if the user may not read the nodes and what runs on them.
async fn explain(view: &View, pod: &Value) -> Result<Option<Explanation>, ApiError> {
    let invalid =
        |error: serde_json::Error| ApiError::rejected(422, format!("failed to run the scheduler's filters: {error}"));
    let placed = Selection::of("/api/v1/pods".to_owned()).with_fields(PlacedPod::FIELDS);
    let Some(placed) = if_permitted(view.collection::<PlacedPod>(placed).await)? else { return Ok(None) };

    let has_claim = |volume: &Value| volume["persistentVolumeClaim"].is_object() || volume["ephemeral"].is_object();
    let needs_volumes = meta::list_at(pod, &["spec", "volumes"]).iter().any(has_claim);

    let mut cluster = Cluster::default();
    for resource in Cluster::RESOURCES.into_iter().filter(|id| needs_volumes || matches!(*id, "nodes" | "namespaces")) {
        let Some(objects) = if_permitted(view.objects(resource, "").await)? else { return Ok(None) };
        for object in objects.iter() {
            cluster.add(resource, object).map_err(invalid)?;
        }
    }
    for placed_pod in placed.iter() {
        cluster.place(placed_pod);
    }

    cluster.explain(pod).map(Some).map_err(invalid)
}
