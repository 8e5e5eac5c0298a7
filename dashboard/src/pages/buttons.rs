//! The actions on an object that the user is allowed, each a button with its dialog.

use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use super::{object::Subject, view::View};
use crate::{
    client::Permission,
    model::{node, url::ObjectRef, workload::Kind},
};

/// An action's URL below the object, and its title.
pub struct Action<'a> {
    pub object: &'a ObjectRef,
    pub name: &'a str,
    pub title: &'a str,
}

impl Action<'_> {
    /// `key` tells apart several buttons of one action.
    pub fn button(&self, key: &str, content: Html) -> Html {
        let id = format!("{}{key}", self.name);
        let is_dangerous = matches!(self.name, "delete" | "drain");
        html! {
            button.danger[is_dangerous] type="button" data-dialog=(id) { (self.title) }
            dialog id=(id) aria-label=(self.title) {
                form method="post" action=(self.object.below(self.name)) data-action {
                    h2 { (self.title) " " (self.object.name) }
                    (content)
                    p.notice.failed role="alert" data-keep hidden {}
                    div.tools {
                        button type="button" data-close { "Cancel" }
                        button.primary.danger[is_dangerous] { (self.title) }
                    }
                }
            }
        }
    }
}

pub async fn all(view: &View, subject: &Subject) -> Html {
    let Subject { resource, reference: object, value } = subject;
    let action = |name, title| Action { object, name, title };
    let may_patch = subject.may(view, "patch", "").await;
    let rolls_out = Kind::of_resource(&object.resource).is_some_and(Kind::rolls_out);
    let may_scale = resource.has_subresource("scale") && subject.may(view, "patch", "scale").await;

    html! {
        @if may_scale { (action("scale", "Scale").button("", replicas(value))) }
        @if rolls_out && may_patch {
            (action("restart", "Restart").button("", html! { p { "All pods are replaced, by the update strategy." } }))
        }
        @if object.resource == "nodes" && may_patch {
            @if node::is_cordoned(value) {
                (action("uncordon", "Uncordon").button("", html! { p { "New pods may be scheduled to this node again." } }))
            } @else {
                (action("cordon", "Cordon").button("", html! { p { "No new pods are scheduled to this node. Its pods keep running." } }))
            }
            @if may_evict(view).await { (action("drain", "Drain").button("", drain())) }
        }
        @if resource.has_verb("delete") && subject.may(view, "delete", "").await {
            (action("delete", "Delete").button("", html! {
                p { "The " (resource.kind) " is deleted with everything that it " (if object.resource == "namespaces" { "contains" } else { "owns" }) "." }
                input type="hidden" name="uid" value=(meta::uid(value));
            }))
        }
    }
}

async fn may_evict(view: &View) -> bool {
    view.user.may(Permission::core("list", "pods", "")).await
        && view.user.may(Permission::core("create", "pods", "").on("eviction")).await
}

fn replicas(object: &Value) -> Html {
    html! { label { "Replicas" input type="number" name="replicas" min="0" value=[object["spec"]["replicas"].as_i64()] required; } }
}

fn drain() -> Html {
    html! {
        p { "The node is cordoned and its pods are evicted, as their disruption budgets allow. Pods of DaemonSets stay." }
        label.check { input type="checkbox" name="empty-dirs"; "Also pods with emptyDir volumes, whose data is lost" }
        label.check { input type="checkbox" name="unmanaged"; "Also pods without a controller, which are not replaced" }
    }
}
