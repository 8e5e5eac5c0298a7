//! What the kubelet tells about its pods: `/pods`, `/metrics` and `/metrics/resource`.

use std::{fmt::Write as _, sync::Arc};

use http::{Response, header};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use xebec_node_core::pod;

use super::{Body, full};
use crate::{kubelet::Kubelet, machine, runtime::Usage};

pub(super) fn pods(kubelet: &Kubelet) -> Response<Body> {
    let items: Vec<Value> = kubelet.pods().iter().filter_map(|pod| serde_json::to_value(&**pod).ok()).collect();
    super::json(&json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}))
}

pub(super) async fn metrics(kubelet: &Kubelet) -> Response<Body> {
    let usage = kubelet.parts.runtime.usage().await.unwrap_or_default();
    let pods = kubelet.pods();
    let mut text = String::new();
    let mut line = |arguments: std::fmt::Arguments<'_>| {
        text.write_fmt(arguments).and_then(|()| text.write_char('\n')).expect("a String takes all text");
    };
    line(format_args!("# TYPE kubelet_running_pods gauge"));
    line(format_args!("kubelet_running_pods {}", pods.len()));
    line(format_args!("# TYPE kubelet_running_containers gauge"));
    line(format_args!("kubelet_running_containers {}", usage.len()));
    line(format_args!("# TYPE container_cpu_usage_seconds_total counter"));
    for found in &usage {
        let Some(pod) = pods.iter().find(|pod| pod::uid(pod) == found.pod_uid) else { continue };
        let labels = format!(
            "container=\"{}\",namespace=\"{}\",pod=\"{}\"",
            found.container,
            pod::namespace(pod),
            pod::name(pod)
        );
        line(format_args!("container_cpu_usage_seconds_total{{{labels}}} {}", found.cpu_nanoseconds as f64 / 1e9));
        line(format_args!("container_memory_working_set_bytes{{{labels}}} {}", found.memory_bytes));
    }
    exposition(text)
}

/// The CPU and memory usage that metrics-server scrapes.
pub(super) async fn resource(kubelet: &Kubelet) -> Response<Body> {
    let node = Usage {
        cpu_nanoseconds: machine::cpu_nanoseconds(),
        memory_bytes: machine::memory_used_bytes(),
        ..Usage::default()
    };
    match kubelet.parts.runtime.usage().await {
        Ok(usage) => exposition(resource_text(&node, &kubelet.pods(), &usage, jiff::Timestamp::now().as_millisecond())),
        Err(error) => {
            super::plain(http::StatusCode::INTERNAL_SERVER_ERROR, format!("failed to get container stats: {error}"))
        }
    }
}

/// metrics-server needs a timestamp on each sample, and the labels in this order.
fn resource_text(node: &Usage, pods: &[Arc<Pod>], usage: &[Usage], unix_millis: i64) -> String {
    let mut samples = vec![("node", String::new(), node.cpu_nanoseconds, node.memory_bytes)];
    for pod in pods {
        let own: Vec<&Usage> = usage.iter().filter(|each| each.pod_uid == pod::uid(pod)).collect();
        let labels = format!("namespace={:?},pod={:?}", pod::namespace(pod), pod::name(pod));
        for each in &own {
            let labels = format!("{{container={:?},{labels}}}", each.container);
            samples.push(("container", labels, each.cpu_nanoseconds, each.memory_bytes));
        }
        let sum = |of: fn(&Usage) -> u64| own.iter().copied().map(of).sum();
        samples.push(("pod", format!("{{{labels}}}"), sum(|each| each.cpu_nanoseconds), sum(|each| each.memory_bytes)));
    }
    let mut text = String::new();
    for level in ["container", "node", "pod"] {
        for (metric, kind) in [("cpu_usage_seconds_total", "counter"), ("memory_working_set_bytes", "gauge")] {
            text += &format!("# TYPE {level}_{metric} {kind}\n");
            for (_, labels, cpu, memory) in samples.iter().filter(|sample| sample.0 == level) {
                let value = if kind == "counter" { *cpu as f64 / 1e9 } else { *memory as f64 };
                text += &format!("{level}_{metric}{labels} {value} {unix_millis}\n");
            }
        }
    }
    text
}

fn exposition(text: String) -> Response<Body> {
    let mut answer = Response::new(full(text));
    let kind = header::HeaderValue::from_static("text/plain; version=0.0.4");
    answer.headers_mut().insert(header::CONTENT_TYPE, kind);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_metrics_have_timestamps_and_sum_up_pods() {
        let usage = |container: &str| Usage {
            pod_uid: "u".into(),
            container: container.into(),
            cpu_nanoseconds: 1_500_000_000,
            memory_bytes: 7,
        };
        let pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"}})).unwrap();
        let text = resource_text(&usage(""), &[Arc::new(pod)], &[usage("a"), usage("b")], 99);
        for line in [
            "node_cpu_usage_seconds_total 1.5 99",
            r#"container_memory_working_set_bytes{container="a",namespace="d",pod="p"} 7 99"#,
            r#"pod_cpu_usage_seconds_total{namespace="d",pod="p"} 3 99"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }
}
