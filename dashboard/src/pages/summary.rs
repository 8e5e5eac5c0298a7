//! The cards that any object has: metadata, content and conditions.

use maud::{Html, html};
use serde_json::{Map, Value};
use xebec_api::meta;

use super::{
    object::Subject,
    view::View,
    widgets::{age, badge, card, facts, table},
};
use crate::{
    client::ApiError,
    model::{
        health::{Health, State},
        text::{bytes, plain, timestamp},
        yaml,
    },
};

/// A copy of the whole object, a Secret's values included.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

pub async fn details(view: &View, subject: &Subject) -> Result<Html, ApiError> {
    let object = &subject.value;
    let discovery = view.user.discovery().await?;
    let owners = html! {
        @for owner in meta::list_at(object, &["metadata", "ownerReferences"]) {
            div { (meta::kind(owner)) " " a href=[discovery.resolve(owner, meta::namespace(object))] { (plain(&owner["name"])) } }
        }
    };

    let created = timestamp(&object["metadata"]["creationTimestamp"]);
    let list = [
        ("Created", html! { @if created.is_some() { (age(created, view.now)) " ago" } }),
        ("Owner", owners),
        ("Labels", chips(meta::labels(object))),
        ("Annotations", chips(meta::annotations(object))),
        ("Finalizers", html! { (meta::finalizers(object).join(", ")) }),
    ];
    Ok(card("Metadata", facts(list)))
}

fn chips(map: Option<&Map<String, Value>>) -> Html {
    html! { @for (key, value) in map.into_iter().flatten() { @if key != LAST_APPLIED { span.chip { (key) "=" (plain(value)) } " " } } }
}

/// A card for each top-level field of a kind that has no page of its own. A Secret's values are only in its YAML.
pub fn content(subject: &Subject) -> Html {
    let fields = subject.value.as_object().into_iter().flatten();
    let fields = fields.filter(|(name, _)| !matches!(name.as_str(), "apiVersion" | "kind" | "metadata"));
    let (maps, others): (Vec<_>, Vec<_>) = fields.partition(|(_, value)| value.is_object());

    let is_secret = subject.reference.resource == "secrets";
    let entry = |value: &Value| match value.as_str() {
        Some(base64) if is_secret => {
            html! { span.muted { (bytes(base64.trim_end_matches('=').len() as i64 * 3 / 4)) ", hidden" } }
        }
        _ => field(value),
    };

    html! {
        @if !others.is_empty() { (card("Fields", facts(others.into_iter().map(|(name, value)| (name, field(value)))))) }
        @for (name, map) in maps {
            @let entries: Vec<_> = map.as_object().into_iter().flatten().filter(|(key, _)| name != "status" || *key != "conditions").collect();
            @if !entries.is_empty() { (card(&capitalized(name), facts(entries.into_iter().map(|(key, value)| (key, entry(value)))))) }
        }
    }
}

fn field(value: &Value) -> Html {
    match value {
        Value::Object(_) | Value::Array(_) => html! { pre { (yaml::write(value)) } },
        Value::String(text) if text.contains('\n') => html! { pre { (text) } },
        Value::String(text) if text.is_empty() => html! { span.muted { "empty" } },
        _ => html! { (plain(value)) },
    }
}

fn capitalized(name: &str) -> String {
    let mut letters = name.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

pub fn conditions(view: &View, object: &Value) -> Html {
    let conditions = meta::list_at(object, &["status", "conditions"]);
    let rows = html! {
        @for condition in conditions {
            tr {
                td { (plain(&condition["type"])) }
                td { (badge(&State::new(Health::of_condition(condition), plain(&condition["status"])))) }
                td { (plain(&condition["reason"])) }
                td.wrap { (plain(&condition["message"])) }
                td { (age(timestamp(&condition["lastTransitionTime"]), view.now)) }
            }
        }
    };
    html! { @if !conditions.is_empty() { (card("Conditions", table(&["Type", "Status", "Reason", "Message", "Since"], rows))) } }
}
