//! The tabs for logs and the terminal; scripts fill them.

use maud::{Html, html};
use xebec_api::meta;

use crate::{
    model::{pod::containers, url::with_query},
    pages::{object::Subject, view::View},
};

/// The container that the URL names, or the one that kubectl would take.
fn chosen<'a>(view: &'a View, pod: &'a Subject) -> &'a str {
    let default = meta::annotation(&pod.value, "kubectl.kubernetes.io/default-container");
    let first = pod.value["spec"]["containers"][0]["name"].as_str();
    Some(view.query.get("container")).filter(|name| !name.is_empty()).or(default).or(first).unwrap_or_default()
}

fn picker(pod: &Subject, chosen: &str) -> Html {
    html! {
        select name="container" aria-label="Container" data-reload {
            @for container in containers(&pod.value) { option selected[container.name() == chosen] { (container.name()) } }
        }
    }
}

pub fn logs(view: &View, pod: &Subject) -> Html {
    let container = chosen(view, pod);
    let stream = with_query(
        &pod.reference.below("log-stream"),
        [("container", container), ("previous", view.query.get("previous"))],
    );
    html! {
        div #logs data-keep data-stream=(stream) {
            div.filter {
                (picker(pod, container))
                input #log-search type="search" value=(view.query.get("find")) placeholder="Search the log" aria-label="Search the log";
                label.check { input type="checkbox" name="previous" checked[view.query.has("previous")] data-reload; "Previous run" }
                label.check { input #log-times type="checkbox"; "Timestamps" }
                span #log-state.muted role="status" {}
            }
            div #log.console tabindex="0" aria-label="Log" {}
        }
    }
}

/// Connecting takes a click, so that following a link runs no command.
pub fn terminal(view: &View, pod: &Subject) -> Html {
    let container = chosen(view, pod);
    html! {
        div #terminal data-keep data-exec=(with_query(&pod.reference.below("exec"), [("container", container)])) {
            form.filter {
                (picker(pod, container))
                input #command placeholder="Command (default: bash or sh)" aria-label="Command";
                button.primary { "Connect" }
                span #terminal-state.muted role="status" {}
            }
            div #screen.console { div #rows {} textarea #keys aria-label="Terminal input" autocapitalize="off" spellcheck="false" {} }
            p.muted { "Shift+Tab leaves the terminal." }
        }
    }
}
