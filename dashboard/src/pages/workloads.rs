//! The page of all workloads, and the summary of one.

use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use super::{
    buttons::Action,
    changes, events,
    object::Subject,
    tree::{self, Workloads},
    view::{Page, View, if_permitted},
    widgets::{age, card, empty, filter, heading, meter, pager, paging, scope, table},
};
use crate::{
    client::ApiError,
    model::{
        failure::Failure,
        health::Health,
        table::Filter,
        text::{counted, timestamp},
        url::list_url,
        workload::{self, Kind},
    },
};

const PAGE_WORKLOADS: usize = 25;
/// Up to this number of workloads, every tree begins unfolded.
const UNFOLDED_MAX: usize = 5;

pub async fn page(view: &View) -> Result<Page, ApiError> {
    let all = Workloads::read(view, &view.namespace).await?;
    let wanted = Filter::new(view.query.get("filter"));
    let tree = all.tree();

    let text = |kind: &Kind, object| {
        format!("{kind:?} {} {} {}", meta::namespace(object), meta::name(object), workload::images(object))
    };
    let mut roots: Vec<_> = tree.roots.iter().filter(|(kind, object)| wanted.matches(&text(kind, object))).collect();
    roots.sort_by_cached_key(|(kind, object)| {
        (workload::state(*kind, object).health != Health::Failed, meta::namespace(object), meta::name(object))
    });
    let others: Vec<_> = tree.pods_of("").iter().copied().filter(|pod| wanted.matches(&pod.name)).collect();

    let paging = paging(view, roots.len(), PAGE_WORKLOADS);
    let subtitle =
        format!("{} and {} {}", counted(tree.roots.len(), "workload"), counted(all.pods.len(), "pod"), scope(view));
    let body = html! {
        (heading("Workloads", subtitle, html! {}))
        (filter(view, "Filter by name, kind or image", html! {}))
        section #trees.card.tree {
            @if roots.is_empty() { (empty("No workloads.")) }
            @for (kind, object) in &roots[paging.range.clone()] { (tree.workload(view, *kind, object, 0, roots.len() <= UNFOLDED_MAX)) }
            (pager(view, &paging))
        }
        @if !others.is_empty() {
            (card("Other pods", html! { div.tree { (tree::pods(view, &others, &list_url("pods", &view.namespace))) } }))
        }
    };
    Ok(Page::new("Workloads", body))
}

/// The cards of a workload, and that of the events of its whole tree.
pub async fn summary(view: &View, subject: &Subject, kind: Kind) -> Result<(Html, Html), ApiError> {
    let object = &subject.value;
    let namespace = &subject.reference.namespace;
    let all = Workloads::read(view, namespace).await?;
    let tree = all.tree();
    let uids = tree.uids_from(meta::uid(object));
    let is_own = |event: &Value| uids.contains(meta::str_at(event, &["involvedObject", "uid"]));
    let failure = Failure::of_workload(kind, object, &tree.pods_below(meta::uid(object)), view.now);

    let cards = html! {
        (rollout(kind, object))
        (changes::before_failure(view, failure).await)
        (card("Pods", html! { div.tree { (tree.workload(view, kind, object, 0, true)) } }))
        @if kind.rolls_out() { (revisions(view, subject, kind).await?) }
    };
    Ok((cards, events::recent(view, "Events", namespace, "", is_own).await?))
}

fn rollout(kind: Kind, object: &Value) -> Html {
    let state = workload::state(kind, object);
    let Some(replicas) = workload::replicas(kind, object) else {
        return html! { @if !state.detail.is_empty() { p.notice.(state.health.class()) { (state.word) ": " (state.detail) } } };
    };

    let bar = |title: &str, count: i64, class: &str| {
        html! { div { p { (title) " " strong { (count) } " of " (replicas.desired) } (meter(count, replicas.desired, class)) } }
    };
    let content = html! {
        @if state.health.needs_attention() { p.notice.(state.health.class()) { (state.detail) } }
        div.columns { (bar("Updated", replicas.updated, "progressing")) (bar("Ready", replicas.ready, "healthy")) }
    };
    card("Rollout", content)
}

async fn revisions(view: &View, subject: &Subject, kind: Kind) -> Result<Html, ApiError> {
    let resource = format!("{}.apps", workload::revision_resource(kind));
    let Some(candidates) = if_permitted(view.objects(&resource, &subject.reference.namespace).await)? else {
        return Ok(html! {});
    };

    let may_patch = subject.may(view, "patch", "").await;
    let action = Action { object: &subject.reference, name: "roll-back", title: "Roll back" };
    let rows = html! {
        @for (index, (number, revision)) in workload::revisions(&subject.value, candidates.iter()).into_iter().enumerate() {
            tr id=(format!("revision-{number}")) {
                td { (number) @if index == 0 { " " span.chip { "current" } } }
                td.wrap { (workload::images(revision)) }
                td.wrap { (workload::change_cause(revision)) }
                td { (age(timestamp(&revision["metadata"]["creationTimestamp"]), view.now)) }
                td.end { @if index > 0 && may_patch {
                    (action.button(&format!("-{number}"), html! {
                        p { "The pod template returns to revision " (number) ", with " (workload::images(revision)) "." }
                        input type="hidden" name="revision" value=(number);
                    }))
                } }
            }
        }
    };
    Ok(card("Revisions", table(&["Revision", "Images", "Change cause", "Age", ""], rows)))
}
