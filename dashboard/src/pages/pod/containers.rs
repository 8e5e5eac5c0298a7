//! A pod's summary: where it runs, and each container's state, probes and restarts.

use maud::{Html, html};
use serde_json::Value;
use xebec_api::meta;

use super::pending;
use crate::{
    client::ApiError,
    model::{
        failure::Failure,
        pod::{Container, containers, termination},
        text::{plain, timestamp},
        url::{ObjectRef, with_query},
    },
    pages::{
        changes,
        object::Subject,
        view::View,
        widgets::{age, badge, card, facts, link},
    },
};

pub async fn summary(view: &View, subject: &Subject) -> Result<Html, ApiError> {
    let pod = &subject.value;
    let node = meta::str_at(&subject.value, &["spec", "nodeName"]);
    let logs = subject.may(view, "get", "log").await.then(|| subject.reference.below("logs"));
    let addresses: Vec<String> =
        meta::list_at(pod, &["status", "podIPs"]).iter().map(|entry| plain(&entry["ip"])).collect();

    let list = [
        ("Node", html! { @if !node.is_empty() { (link(&ObjectRef::new("nodes", "", node))) } }),
        ("Address", html! { (addresses.join(", ")) }),
        ("ServiceAccount", html! { (plain(&pod["spec"]["serviceAccountName"])) }),
        ("QoS class", html! { (plain(&pod["status"]["qosClass"])) }),
        ("Priority class", html! { (plain(&pod["spec"]["priorityClassName"])) }),
    ];

    Ok(html! {
        @if let Some(message) = pod["status"]["message"].as_str() { p.notice.failed { (message) } }
        @if node.is_empty() { (pending::reasons(view, pod).await?) }
        (changes::before_failure(view, Failure::of_pod(pod, view.now)).await)
        @for one in containers(pod) { (container(view, one, logs.as_deref())) }
        (card("Placement", facts(list)))
    })
}

fn container(view: &View, container: Container, logs: Option<&str>) -> Html {
    let summary = container.summary();
    let spec = container.spec;
    let last = &container.status["lastState"]["terminated"];

    let words = ["command", "args"].into_iter().flat_map(|field| meta::list_at(spec, &[field])).map(plain);
    let command = words.collect::<Vec<_>>().join(" ");
    let started = timestamp(&container.status["state"]["running"]["startedAt"]);
    let ports = meta::list_at(spec, &["ports"])
        .iter()
        .map(|port| format!("{}/{}", port["containerPort"], plain(&port["protocol"])));
    let amounts = |field: &str| {
        let amounts = spec["resources"][field].as_object().into_iter().flatten();
        html! { (amounts.map(|(name, amount)| format!("{name} {}", plain(amount))).collect::<Vec<_>>().join(", ")) }
    };
    let previous_log = logs.map(|logs| with_query(logs, [("container", container.name()), ("previous", "on")]));

    let list = [
        ("Image", html! { (summary.image) }),
        ("Command", html! { @if !command.is_empty() { pre { (command) } } }),
        ("Started", html! { @if started.is_some() { (age(started, view.now)) " ago" } }),
        ("Restarts", html! { (summary.restarts) }),
        (
            "Previous run",
            html! { @if last.is_object() {
                (badge(&termination(last))) " " (termination(last).detail) ", " (age(timestamp(&last["finishedAt"]), view.now)) " ago "
                @if let Some(url) = previous_log { a href=(url) { "Its log" } }
            } },
        ),
        ("Ports", html! { (ports.collect::<Vec<_>>().join(", ")) }),
        ("Requests", amounts("requests")),
        ("Limits", amounts("limits")),
        ("Startup probe", probe(&spec["startupProbe"])),
        ("Readiness probe", probe(&spec["readinessProbe"])),
        ("Liveness probe", probe(&spec["livenessProbe"])),
    ];

    html! {
        section.card id=(format!("container-{}", summary.name)) {
            div.title {
                h2 { span.muted { "Container " } (summary.name) }
                @if !container.role.is_empty() { span.chip { (container.role) } }
                (badge(&summary.state))
            }
            @if !summary.state.detail.is_empty() { p.notice.(summary.state.health.class()) { (summary.state.detail) } }
            (facts(list))
        }
    }
}

fn probe(probe: &Value) -> Html {
    let get = &probe["httpGet"];
    let number = |field: &str| probe[field].as_i64().unwrap_or(0);
    let action = match probe {
        Value::Null => return html! {},
        _ if get.is_object() => format!("GET :{}{}", plain(&get["port"]), plain(&get["path"])),
        _ if probe["tcpSocket"].is_object() => format!("TCP :{}", plain(&probe["tcpSocket"]["port"])),
        _ if probe["grpc"].is_object() => format!("gRPC :{}", plain(&probe["grpc"]["port"])),
        _ => meta::list_at(probe, &["exec", "command"]).iter().map(plain).collect::<Vec<_>>().join(" "),
    };

    html! {
        code { (action) }
        span.muted { " every " (number("periodSeconds")) " s, timeout " (number("timeoutSeconds")) " s, fails after " (number("failureThreshold")) }
    }
}
