//! The YAML editor, and what a dry run shows below it.

use maud::{Html, html};
use serde_json::json;
use similar::{ChangeTag, TextDiff};

use super::{
    object::Subject,
    view::{Page, View},
    widgets::heading,
};
use crate::model::yaml::{self, FieldError};

/// Unchanged lines around a change.
const CONTEXT_LINES: usize = 3;
/// Time after which a diff is approximated.
const DIFF_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

pub(super) fn create(view: &View) -> Page {
    let given = |name, default| Some(view.query.get(name)).filter(|value| !value.is_empty()).unwrap_or(default);
    let start =
        json!({"apiVersion": given("apiVersion", "v1"), "kind": given("kind", "ConfigMap"), "metadata": {"name": ""}});
    let namespace = if view.namespace.is_empty() { "default" } else { &view.namespace };
    let body = html! {
        (heading("Create", format!("One object, in {namespace} unless it names a namespace"), html! {}))
        (form("/create", &yaml::write(&start), ("namespace", namespace)))
    };
    Page::new("Create", body)
}

pub(super) fn update(subject: &Subject) -> Html {
    let editable = yaml::editable(&subject.value, subject.resource.has_subresource("status"));
    form(&subject.reference.below("edit"), &yaml::write(&editable), ("digest", &yaml::digest(&editable)))
}

/// `data-keep`: live updates must not touch what is being typed.
fn form(action: &str, text: &str, hidden: (&str, &str)) -> Html {
    html! {
        form #editor.card method="post" action=(action) data-keep {
            input type="hidden" name=(hidden.0) value=(hidden.1);
            div.editor {
                div.gutter aria-hidden="true" {}
                textarea name="manifest" aria-label="Manifest" spellcheck="false" wrap="off" autocapitalize="off" { (text) }
            }
            div.tools {
                span.muted { "Nothing is saved before you have seen the changes." }
                button #preview { "Preview changes" }
                button #save.primary name="save" value="true" disabled { "Save" }
            }
            div #result aria-live="polite" {}
        }
    }
}

pub fn diff(before: &str, after: &str, warnings: &[String]) -> Html {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(before, after);
    html! {
        @for warning in warnings { p.notice.warning { (warning) } }
        @if before == after {
            p.notice.neutral { "The dry run changed nothing." }
        } @else {
            div.diff { @for group in diff.grouped_ops(CONTEXT_LINES) {
                pre { @for change in group.iter().flat_map(|operation| diff.iter_changes(operation)) {
                    @match change.tag() {
                        ChangeTag::Insert => ins { "+ " (change.value()) },
                        ChangeTag::Delete => del { "- " (change.value()) },
                        ChangeTag::Equal => span { "  " (change.value()) },
                    }
                } }
            } }
        }
    }
}

pub fn errors(errors: &[FieldError]) -> Html {
    html! {
        ul.errors role="alert" { @for error in errors {
            li.notice.failed {
                @if let Some(line) = error.line { button type="button" data-line=(line) { "Line " (line) } " " }
                @if !error.field.is_empty() { code { (error.field) } " " }
                (error.message)
            }
        } }
    }
}
