//! Nodes, with what is requested and used of them.

use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use super::{
    object::Subject,
    tree,
    view::{View, if_permitted},
    widgets::{badge, card, facts, link, meter, pager, paging, sparkline, table},
};
use crate::{
    client::{ApiError, Selection},
    model::{
        node::{self, Load},
        pod::PodSummary,
        text::{self, plain},
        url::{ObjectRef, list_url, with_query},
        usage::{Amounts, UsageHistory},
    },
};

const PAGE_NODES: usize = 15;

/// A resource's title, its part of [`Amounts`], and how an amount is written.
type Dimension = (&'static str, fn(&Amounts) -> i64, fn(i64) -> String);
const DIMENSIONS: [Dimension; 2] =
    [("CPU", |amounts| amounts.milli_cpu, text::cpu), ("Memory", |amounts| amounts.memory_bytes, text::bytes)];

/// The overview's table, the worst first. Without `pods`, requests are unknown.
pub async fn overview<'a>(
    view: &View,
    nodes: impl Iterator<Item = &'a Value>,
    pods: Option<impl Iterator<Item = &'a PodSummary>>,
) -> Html {
    let usage = view.user.usage().await;
    let loads = pods.map(node::loads);
    let mut nodes: Vec<_> = nodes.collect();
    nodes.sort_by_cached_key(|node| node::state(node).health);
    let paging = paging(view, nodes.len(), PAGE_NODES);

    let rows = html! {
        @for node in &nodes[paging.range.clone()] {
            @let load = loads.as_ref().map(|loads| loads.get(meta::name(node)).copied().unwrap_or_default());
            tr {
                td { (link(&ObjectRef::new("nodes", "", meta::name(node)))) }
                td { (badge(&node::state(node))) }
                td { @if let Some(load) = load { (load.pods) } }
                @for dimension in DIMENSIONS { td.usage { (chart(node, load, &usage, dimension)) } }
            }
        }
    };
    card(
        "Nodes",
        html! { (table(&["Name", "Status", "Pods", "CPU", "Memory"], rows)) (pager(view, &paging)) (missing(&usage)) },
    )
}

fn missing(usage: &UsageHistory) -> Html {
    html! { @if let Some(error) = &usage.error { p.muted { "Usage is not shown, because the metrics API failed: " (error) } } }
}

fn chart(node: &Value, load: Option<Load>, usage: &UsageHistory, (_, part, show): Dimension) -> Html {
    let whole = part(&Amounts::parse(&node["status"]["allocatable"]));
    let samples: Vec<i64> = usage.of(meta::name(node)).iter().map(part).collect();
    let bar = |title: &str, amount: i64, class: &str| {
        let class = if amount.saturating_mul(10) > whole.saturating_mul(9) { "warning" } else { class };
        html! { span.muted { (title) } (meter(amount, whole, class)) span { (show(amount)) span.muted { " / " (show(whole)) } } }
    };

    html! {
        div.chart {
            div.bars {
                @if let Some(load) = load { (bar("Requested", part(&load.requests), "neutral")) }
                @if let Some(used) = samples.last() { (bar("Used", *used, "progressing")) }
            }
            (sparkline(&samples))
        }
    }
}

pub async fn summary(view: &View, subject: &Subject) -> Result<Html, ApiError> {
    let node = &subject.value;
    let fields = format!("spec.nodeName={}", subject.reference.name);
    let selection = Selection::of("/api/v1/pods".to_owned()).with_fields(&fields);
    let pods = if_permitted(view.collection::<PodSummary>(selection).await)?;
    let load = pods.as_ref().map(|pods| node::loads(pods.iter()).into_values().next().unwrap_or_default());

    let usage = view.user.usage().await;
    let info = &node["status"]["nodeInfo"];
    let list = [
        (
            "Addresses",
            html! { @for address in meta::list_at(node, &["status", "addresses"]) { div { (plain(&address["address"])) span.muted { " " (plain(&address["type"])) } } } },
        ),
        (
            "Taints",
            html! { @for taint in meta::list_at(node, &["spec", "taints"]) { span.chip { (plain(&taint["key"])) ":" (plain(&taint["effect"])) } " " } },
        ),
        ("Pod CIDR", html! { (plain(&node["spec"]["podCIDR"])) }),
        ("Kubelet", html! { (plain(&info["kubeletVersion"])) }),
        ("Runtime", html! { (plain(&info["containerRuntimeVersion"])) }),
        ("System", html! { (plain(&info["osImage"])) }),
        ("Kernel", html! { (plain(&info["kernelVersion"])) }),
    ];

    let all = with_query(&list_url("pods", ""), [("fields", &*fields)]);
    Ok(html! {
        (card("Resources", html! {
            div.columns { @for dimension in DIMENSIONS { div { h3 { (dimension.0) } (chart(node, load, &usage, dimension)) } } }
            (missing(&usage))
        }))
        @if let Some(pods) = pods.filter(|pods| pods.len() > 0) {
            (card("Pods", html! { div.tree { (tree::pods(view, &pods.iter().collect::<Vec<_>>(), &all)) } }))
        }
        (card("Machine", facts(list)))
    })
}
