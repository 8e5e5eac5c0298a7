//! The page of all changes, or of those that meet some conditions.

use maud::{Html, html};
use xebec_journal_core::documents::{CHANGES_RESOURCE, ChangeList, GROUP, REASON_NO_JOURNAL};

use super::rows::Rows;
use crate::{
    client::ApiError,
    model::history::Conditions,
    pages::{
        view::{Page, View},
        widgets::{card, empty, heading, scope},
    },
};

const TITLE: &str = "Changes";
/// The parameter, the label and the placeholder of each input.
const INPUTS: [(&str, &str, &str); 5] = [
    ("since", "Since", "Since: 14:00, 2h, 3d"),
    ("until", "Until", "Until"),
    ("kind", "Kind", "Kind"),
    ("name", "Name", "Name"),
    ("user", "User", "User"),
];

pub async fn page(view: &View) -> Result<Page, ApiError> {
    let conditions = Conditions::parse(&view.namespace, &view.query);
    let (code, content) = match view.user.history(&conditions).await {
        Ok(reading) => {
            let list = view.current(reading);
            let timeline = timeline(view, &conditions, &list).await;
            (200, html! { (form(view, &conditions)) (timeline) })
        }
        Err(error) => match error.code() {
            400 => (400, html! { (form(view, &conditions)) p.notice.failed role="alert" { (error) } }),
            403 => (403, forbidden(view, &error)),
            404 => (404, no_journal(&error)),
            _ => return Err(error),
        },
    };

    let zone = view.now.to_zoned(view.zone.clone()).strftime("%Z").to_string();
    let subtitle = format!("Who changed what {}. Times are in {zone}.", scope(view));
    let body = html! { (heading(TITLE, subtitle, html! {})) (content) };
    Ok(Page { code, ..Page::new(TITLE, body) })
}

/// Sent as a whole, and not as one types: each half-typed name would make the API server search the journal.
fn form(view: &View, conditions: &Conditions) -> Html {
    html! {
        form #conditions.filter action="/changes" role="search" {
            @if !view.namespace.is_empty() { input type="hidden" name="namespace" value=(view.namespace); }
            @if !conditions.change.is_empty() { input type="hidden" name="change" value=(conditions.change); }
            @for (name, label, placeholder) in INPUTS {
                input type="search" name=(name) value=(view.query.get(name)) placeholder=(placeholder) aria-label=(label);
            }
            label.check title="List what controllers did because of a change" {
                input type="checkbox" name="unfold" checked[conditions.unfold];
                "Unfold"
            }
            button { "Apply" }
        }
        @if !conditions.change.is_empty() {
            p #one-change.notice.progressing {
                "This is change " (conditions.change) " and what it caused. "
                a href=(view.url(&[("change", ""), ("unfold", ""), ("continue", "")])) { "All changes" }
            }
        }
    }
}

async fn timeline(view: &View, conditions: &Conditions, list: &ChangeList) -> Html {
    let rows = Rows::new(view, "change").await;
    let none = if list.next.is_some() { "None in this part of the journal." } else { "No changes were found." };
    let newest = (!conditions.next.is_empty()).then(|| view.url(&[("continue", "")]));
    let older = list.next.as_deref().map(|next| view.url(&[("continue", next)]));

    html! {
        section #changes.card {
            (rows.days(&list.changes, &list.gaps))
            @if list.changes.is_empty() { (empty(none)) }
            nav #pages.pager aria-label="Pages of the list" {
                @if let Some(oldest) = list.oldest { span.muted { "The journal begins on " (rows.moment(oldest)) "." } }
                @if let Some(url) = newest { a.button href=(url) { "Newest" } }
                @if let Some(url) = older { a.button href=(url) { "Older" } }
            }
        }
    }
}

/// A cluster that has no such path forbids it too, to all but administrators.
fn forbidden(view: &View, error: &ApiError) -> Html {
    let binding = match view.namespace.as_str() {
        "" => "clusterrolebinding".to_owned(),
        namespace => format!("rolebinding --namespace {namespace}"),
    };
    let resource = format!("{CHANGES_RESOURCE}.{GROUP}");
    let rule = format!("rules: [{{apiGroups: [{GROUP}], resources: [{CHANGES_RESOURCE}], verbs: [list]}}]");

    let content = html! {
        p.notice.warning { (error) }
        p { "You need " code { "list" } " on " code { (resource) } " " (scope(view)) ". An administrator grants it with:" }
        pre.commands {
            "kubectl apply -f - <<EOF\n"
            "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {name: read-changes}\n"
            (rule) "\nEOF\n"
            "kubectl create " (binding) " read-changes --clusterrole read-changes --user NAME"
        }
        p.muted { "You then see the changes of the kinds that you may list. Only Xebec keeps a journal, and its earlier releases do not." }
    };
    card("Not permitted", content)
}

fn no_journal(error: &ApiError) -> Html {
    let content = html! {
        @if error.has_reason(REASON_NO_JOURNAL) {
            p.notice.neutral { (error) }
            p {
                "An API server keeps one if it is started with " code { "--journal-dir" } ". "
                code { "xebec master" } " does that by default."
            }
        } @else {
            p { "This cluster does not record its changes: it runs an earlier release of Xebec, or another Kubernetes." }
            p { "Once its masters are upgraded to this release of Xebec, changes are recorded from then on." }
        }
    };
    card("No journal", content)
}
