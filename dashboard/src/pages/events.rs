//! Tables of Events.

use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use super::{
    view::{View, if_permitted},
    widgets::{age, badge, card, empty, table},
};
use crate::{
    client::{ApiError, Selection},
    model::{
        discovery::{Discovery, api_path},
        event,
        health::{Health, State},
        text::plain,
    },
};

/// Events in a card; the list of Events has all.
const SHOWN_MAX: usize = 20;

/// The newest of those events that `fields` and `is_wanted` select. Nothing for a user who may not list events.
pub async fn recent(
    view: &View,
    title: &str,
    namespace: &str,
    fields: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Result<Html, ApiError> {
    let selection = Selection::of(api_path("v1", namespace, "events")).with_fields(fields);
    let Some(events) = if_permitted(view.collection::<Value>(selection).await)? else { return Ok(html! {}) };
    let discovery = view.user.discovery().await?;
    let events = event::newest_first(events.iter().filter(|event| is_wanted(event)));

    let names_objects = !fields.starts_with("involvedObject");
    let headers: &[&str] =
        if names_objects { &["Reason", "Object", "Message", "Last seen"] } else { &["Reason", "Message", "Last seen"] };
    let rows = html! { @for event in events.iter().take(SHOWN_MAX) { (row(view, event, names_objects.then_some(&discovery))) } };
    Ok(card(title, if events.is_empty() { empty("None.") } else { table(headers, rows) }))
}

/// The events of one object.
pub async fn of(view: &View, object: &Value) -> Result<Html, ApiError> {
    // A kubelet writes its node's name where the uid belongs.
    let fields = match meta::kind(object) {
        "Node" => format!("involvedObject.kind=Node,involvedObject.name={}", meta::name(object)),
        _ => format!("involvedObject.uid={}", meta::uid(object)),
    };
    recent(view, "Events", meta::namespace(object), &fields, |_| true).await
}

fn row(view: &View, event: &Value, discovery: Option<&Discovery>) -> Html {
    let involved = &event["involvedObject"];
    let count = event::count(event);
    let health = if event["type"] == "Warning" { Health::Warning } else { Health::Neutral };
    html! {
        tr {
            td { (badge(&State::new(health, plain(&event["reason"])))) }
            @if let Some(discovery) = discovery {
                td {
                    span.muted { (meta::kind(involved)) " " }
                    a href=[discovery.resolve(involved, meta::str_at(involved, &["namespace"]))] { (plain(&involved["name"])) }
                }
            }
            td.wrap { (plain(&event["message"])) }
            td { (age(event::last_seen(event), view.now)) @if count > 1 { span.muted { " ×" (count) } } }
        }
    }
}
