//! The first page: health at a glance, and what is wrong first.

use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use super::{
    events, nodes,
    tree::{self, Workloads},
    view::{Page, View, if_permitted},
    widgets::{badge, card, heading, scope, table},
};
use crate::{
    client::{ApiError, Collection},
    model::{
        control_plane::Status,
        health::{Health, State},
        node,
        text::number,
        url::{ObjectRef, list_url, with_query},
        workload,
    },
};

const PROBLEMS_SHOWN_MAX: usize = 15;

/// Something with a health, and its page.
struct Item {
    kind: String,
    name: String,
    url: String,
    state: State,
}

impl Item {
    fn new(kind: impl Into<String>, object: &ObjectRef, state: State) -> Self {
        Self { kind: kind.into(), name: object.name.clone(), url: object.to_string(), state }
    }
}

pub async fn page(view: &View) -> Result<Page, ApiError> {
    let (workloads, nodes, all_pods, control_plane) = tokio::join!(
        Workloads::read(view, &view.namespace),
        view.objects("nodes", ""),
        view.pods(""),
        view.user.control_plane()
    );
    let workloads = workloads?;
    let nodes = if_permitted(nodes)?;
    let all_pods = if_permitted(all_pods)?;
    let control_plane = control_plane.ok().map(|reading| view.current(reading).status);

    let tree = workloads.tree();
    let roots: Vec<Item> = (tree.roots.iter())
        .map(|(kind, object)| {
            Item::new(format!("{kind:?}"), &tree::reference(*kind, object), workload::state(*kind, object))
        })
        .collect();
    let pod_healths = || workloads.pods.iter().filter(|pod| !pod.is_finished).map(|pod| pod.health(view.now));

    let tiles = html! {
        @if let Some(status) = &control_plane { (control_plane_tile(status)) }
        @if let Some(nodes) = &nodes { (tile("Nodes", &list_url("nodes", ""), "ready", nodes.iter().map(|node| node::state(node).health))) }
        (tile("Workloads", &with_query("/workloads", [("namespace", &*view.namespace)]), "healthy", roots.iter().map(|root| root.state.health)))
        (tile("Pods", &list_url("pods", &view.namespace), "ready", pod_healths()))
    };
    let body = html! {
        (heading("Overview", format!("Workloads {}", scope(view)), html! {}))
        div.tiles { (tiles) }
        (problems(view, control_plane.as_deref(), nodes.as_ref(), roots, &workloads))
        @if let Some(nodes) = &nodes { (nodes::overview(view, nodes.iter(), all_pods.as_ref().map(Collection::iter)).await) }
        (events::recent(view, "Recent warnings", &view.namespace, "type=Warning", |_| true).await?)
    };
    Ok(Page::new("Overview", body))
}

fn control_plane_tile(status: &Status) -> Html {
    let state = status.state();
    let (up, all) = status.voters();
    html! {
        a.tile.(state.health.class()) href="/control-plane" {
            h2 { "Control plane" }
            p.figure { (state.word) }
            p.muted { (up) " of " (all) " masters respond" }
        }
    }
}

fn tile(title: &str, url: &str, word: &str, healths: impl Iterator<Item = Health>) -> Html {
    let healths: Vec<Health> = healths.collect();
    let worst = healths.iter().copied().min().unwrap_or(Health::Neutral);
    let good = healths.iter().filter(|health| **health >= Health::Healthy).count();
    html! {
        a.tile.(worst.class()) href=(url) {
            h2 { (title) }
            p.figure { (number(good)) span.muted { " / " (number(healths.len())) } }
            p.muted { (word) }
        }
    }
}

fn problems(
    view: &View,
    control_plane: Option<&Status>,
    nodes: Option<&Collection<Value>>,
    roots: Vec<Item>,
    workloads: &Workloads,
) -> Html {
    let masters = control_plane.into_iter().flat_map(|status| status.problems(view.now));
    let masters =
        masters.map(|(name, state)| Item { kind: String::new(), name, url: "/control-plane".to_owned(), state });
    let record = control_plane.and_then(|status| status.health.as_ref());
    let is_named = |node: &Value| record.is_some_and(|record| record.names_node(meta::name(node), view.now));
    let nodes = nodes.into_iter().flat_map(Collection::iter).filter(|node| !is_named(node));
    let nodes = nodes.map(|node| Item::new("Node", &ObjectRef::new("nodes", "", meta::name(node)), node::state(node)));
    let pods = workloads.pods.iter().filter(|pod| pod.health(view.now).needs_attention());
    let pods =
        pods.map(|pod| Item::new("Pod", &ObjectRef::new("pods", &pod.namespace, &pod.name), pod.state(view.now)));

    let is_problem = |item: &Item| item.state.health.needs_attention();
    // Causes before effects: a master or a node that is down explains the rest.
    let mut problems: Vec<Item> = masters.chain(nodes).filter(is_problem).collect();
    let causes = problems.len();
    problems.extend(roots.into_iter().chain(pods).filter(is_problem));
    problems[causes..].sort_by_key(|item| item.state.health);

    let rows = html! {
        @for Item { kind, name, url, state } in problems.iter().take(PROBLEMS_SHOWN_MAX) {
            tr { td { span.muted { (kind) " " } a href=(url) { (name) } } td { (badge(state)) } td.wrap { (state.detail) } }
        }
    };
    html! {
        @if problems.is_empty() {
            p #all-well.notice.healthy { "Nothing needs attention." }
        } @else {
            (card("Needs attention", html! {
                (table(&["Object", "Status", "Reason"], rows))
                @if problems.len() > PROBLEMS_SHOWN_MAX { p.muted { "and " (number(problems.len() - PROBLEMS_SHOWN_MAX)) " more" } }
            }))
        }
    }
}
