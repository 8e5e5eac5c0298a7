//! The journal's cards on other pages. Each is left out until its changes have arrived, and if they cannot be read; the
//! page's stream adds it.

use maud::{Html, html};
use xebec_journal_core::documents::Change;

use super::rows::Rows;
use crate::{
    model::{
        failure::{Failure, Relation},
        history::{self, Conditions},
        text::duration,
        url::ObjectRef,
    },
    pages::{
        view::View,
        widgets::{card, empty},
    },
};

/// Changes under one heading of a card; the page of changes has all.
const SHOWN_MAX: usize = 5;

pub async fn of_object(view: &View, object: &ObjectRef) -> Html {
    let conditions = Conditions::of_object(object);
    let Some(list) = view.user.history_if_known(&conditions) else { return html! {} };
    let rows = Rows::new(view, "history").await;

    let shown = &list.changes[..list.changes.len().min(SHOWN_MAX)];
    let has_more = shown.len() < list.changes.len() || list.next.is_some();
    let content = html! {
        (rows.days(shown, &list.gaps))
        @if has_more {
            p { a href=(conditions.url()) { "Older changes" } }
        } @else if shown.is_empty() {
            (empty("The journal has no changes of it."))
        }
    };
    card("History", content)
}

/// Who deleted an object that no longer exists. If a controller did, the change that made it do so comes first.
pub async fn deletion(view: &View, object: &ObjectRef) -> Html {
    let conditions = Conditions::of_object(object);
    let Some(list) = view.user.history_if_known(&conditions) else { return html! {} };
    let Some(deletion) = history::deletion(&list.changes) else { return html! {} };

    let causes = deletion.cause.and_then(|id| view.user.history_if_known(&Conditions::of_change(id, &view.namespace)));
    let cause = causes.as_ref().and_then(|list| list.changes.iter().find(|change| Some(change.id) == deletion.cause));

    let rows = Rows::new(view, "deletion").await;
    let change = cause.unwrap_or(deletion);
    let title = if cause.is_some() { "Deleted because of this change" } else { "Deleted" };
    html! { section #deleted.card { h2 { (title) } (rows.days(std::slice::from_ref(change), &[])) } }
}

pub async fn before_failure(view: &View, failure: Option<Failure>) -> Html {
    let Some(failure) = failure else { return html! {} };
    let conditions = failure.conditions();
    let Some(list) = view.user.history_if_known(&conditions) else { return html! {} };
    let rows = Rows::new(view, "before").await;

    let preceding = failure.preceding(&list.changes);
    let before = |change: &Change| format!("{} before", duration(failure.since.as_second() - change.time.as_second()));
    let content = html! {
        @for group in preceding.chunk_by(|one, next| one.0 == next.0) {
            h3.group { (title(group[0].0)) }
            ol.changes { @for (_, change) in group.iter().take(SHOWN_MAX) { (rows.change(change, &before(change))) } }
        }
        @if !list.gaps.is_empty() { ol.changes { @for gap in &list.gaps { (rows.gap(gap)) } } }
        @if preceding.is_empty() { (empty("No change was found that may have caused it.")) }
        p.muted {
            "It has been failing since " (rows.moment(failure.since)) ". "
            @if list.next.is_some() { "Only the last " (list.changes.len()) " changes of its namespace were examined. " }
            a href=(conditions.url()) { "All changes of the day before" }
        }
    };
    card("Changed before it failed", content)
}

fn title(relation: Relation) -> &'static str {
    match relation {
        Relation::Workload => "The workload",
        Relation::Referenced => "What it refers to",
        Relation::SameNamespace => "Other changes in its namespace",
    }
}
