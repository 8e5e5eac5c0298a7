//! Finding things: every kind that the cluster serves, and objects by name.

use std::collections::BTreeMap;

use futures::future::join_all;
use maud::{Html, html};

use super::{
    view::{Page, View},
    widgets::{age, card, empty, filter, heading, link, scope, table},
};
use crate::{
    client::{ApiError, Selection},
    model::{
        discovery::Resource,
        table::{Filter, Row},
        text::number,
        url::{list_url, with_query},
    },
};

/// The built-in resources that a search looks through, before the custom ones.
const SEARCHED: [&str; 15] = [
    "deployments.apps",
    "statefulsets.apps",
    "daemonsets.apps",
    "cronjobs.batch",
    "jobs.batch",
    "pods",
    "services",
    "ingresses.networking.k8s.io",
    "configmaps",
    "secrets",
    "serviceaccounts",
    "persistentvolumeclaims",
    "persistentvolumes",
    "nodes",
    "namespaces",
];
/// Resources in one search; each is a watch.
const SEARCHED_MAX: usize = 48;
/// Results shown of one resource.
const RESULTS_MAX: usize = 10;

fn matches(resource: &Resource, wanted: &Filter) -> bool {
    wanted.matches(&format!("{} {} {}", resource.id(), resource.kind, resource.short_names.join(" ")))
}

fn links(view: &View, resources: &[&Resource]) -> Html {
    html! { div.links { @for resource in resources { a href=(list_url(&resource.id(), &view.namespace)) { (resource.title()) } } } }
}

pub async fn kinds(view: &View) -> Result<Page, ApiError> {
    let discovery = view.user.discovery().await?;
    let wanted = Filter::new(view.query.get("filter"));
    let matching = discovery.iter().filter(|resource| matches(resource, &wanted)).collect();

    let mut groups = BTreeMap::<(bool, &str), Vec<&Resource>>::new();
    for resource in view.user.listable(matching, &view.namespace).await {
        groups.entry((!resource.is_custom(), &resource.group)).or_default().push(resource);
    }

    let rows = html! {
        @for ((is_built_in, group), resources) in &groups {
            tr {
                td { (if group.is_empty() { "core" } else { group }) @if !is_built_in { " " span.chip { "custom" } } }
                td.wrap { (links(view, resources)) }
            }
        }
    };
    let body = html! {
        (heading("All kinds", format!("What you may list {}", scope(view)), html! {}))
        (filter(view, "Filter by kind, group or short name", html! {}))
        section.card { @if groups.is_empty() { (empty("None.")) } @else { (table(&["API group", "Kinds"], rows)) } }
    };
    Ok(Page::new("All kinds", body))
}

pub async fn page(view: &View) -> Result<Page, ApiError> {
    let text = view.query.get("q").trim();
    if text.is_empty() {
        return Ok(Page::new("Search", heading("Search", "Type part of a name in the search field.", html! {})));
    }

    let discovery = view.user.discovery().await?;
    let wanted = Filter::new(text);
    let built_in = SEARCHED.iter().filter_map(|id| discovery.by_id(id));
    let candidates = built_in.chain(discovery.iter().filter(|resource| resource.is_custom())).collect();
    let mut searched = view.user.listable(candidates, &view.namespace).await;
    let skipped = searched.split_off(searched.len().min(SEARCHED_MAX));

    let found: Vec<_> = searched.iter().map(|resource| results(view, resource, &wanted)).collect();
    let found: Vec<Html> = join_all(found).await.into_iter().flatten().collect();
    let kinds = discovery.iter().filter(|resource| matches(resource, &wanted)).collect();
    let kinds = view.user.listable(kinds, &view.namespace).await;

    let body = html! {
        (heading("Search", format!("Names with “{text}” {}", scope(view)), html! {}))
        @if !kinds.is_empty() { (card("Kinds", links(view, &kinds))) }
        @if found.is_empty() { section.card { (empty("No object was found.")) } }
        @for results in found { (results) }
        @if !skipped.is_empty() { (card("Not searched", links(view, &skipped))) }
    };
    Ok(Page::new("Search", body))
}

async fn results(view: &View, resource: &Resource, wanted: &Filter) -> Option<Html> {
    let all = match view.collection::<Row>(Selection::of(resource.list_path(&view.namespace))).await {
        Ok(all) => all,
        Err(error) => return Some(card(&resource.title(), html! { p.notice.warning { (error) } })),
    };
    let found: Vec<&Row> = all.iter().filter(|row| wanted.matches(&row.name)).collect();

    let rest =
        with_query(&list_url(&resource.id(), ""), [("namespace", &*view.namespace), ("filter", view.query.get("q"))]);
    let content = html! {
        ul.results { @for row in found.iter().take(RESULTS_MAX) {
            li { (link(&resource.object(&row.namespace, &row.name))) span.muted { (row.namespace) } (age(row.created, view.now)) }
        } }
        @if found.len() > RESULTS_MAX { p { a href=(rest) { "All " (number(found.len())) } } }
    };
    (!found.is_empty()).then(|| card(&resource.title(), content))
}
