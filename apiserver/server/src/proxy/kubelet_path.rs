//! The kubelet's path and query for a pod's logs, exec, attach and port forwarding.

use serde_json::Value;
use xebec_api::url::escape;
use xebec_api::{Status, meta};
use xebec_apiserver_core::request::Query;

/// Options of exec and attach: the API's name, and the kubelet's (kubernetes `pkg/registry/core/pod/strategy.go`).
const STREAM_OPTIONS: [(&str, &str); 4] =
    [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")];
/// Options of logs that pass unchanged.
const LOG_OPTIONS: [&str; 9] = [
    "follow",
    "previous",
    "sinceSeconds",
    "sinceTime",
    "timestamps",
    "tailLines",
    "limitBytes",
    "insecureSkipTLSVerifyBackend",
    "stream",
];

/// Path and query at the kubelet for `subresource` (log, exec, attach, portforward) of `pod`.
pub fn stream_path(pod: &Value, subresource: &str, query: &Query) -> Result<String, Status> {
    let namespace = meta::namespace(pod);
    let name = meta::name(pod);
    let mut pairs: Vec<(&str, &str)> = Vec::new();
    let path = match subresource {
        "portforward" => {
            pairs.extend(query.all("ports").map(|port| ("port", port)));
            format!("/portForward/{namespace}/{name}")
        }
        "log" => {
            pairs.extend(LOG_OPTIONS.iter().filter_map(|option| Some((*option, query.get(option)?))));
            format!("/containerLogs/{namespace}/{name}/{}", escape(container(pod, query)?))
        }
        _ => {
            pairs.extend(query.all("command").map(|word| ("command", word)));
            let on = STREAM_OPTIONS.iter().filter(|(option, _)| query.flag(option));
            pairs.extend(on.map(|(_, kubelets)| (*kubelets, "1")));
            format!("/{subresource}/{namespace}/{name}/{}", escape(container(pod, query)?))
        }
    };

    let query: Vec<String> = pairs.iter().map(|(key, value)| format!("{key}={}", escape(value))).collect();
    Ok(if query.is_empty() { path } else { format!("{path}?{}", query.join("&")) })
}

/// The container asked for, or the only one.
fn container<'a>(pod: &'a Value, query: &'a Query) -> Result<&'a str, Status> {
    let names = |list: &str| -> Vec<&'a str> {
        meta::list_at(pod, &["spec", list]).iter().map(|container| meta::str_at(container, &["name"])).collect()
    };
    let containers = names("containers");
    let others = [names("initContainers"), names("ephemeralContainers")].concat();

    match query.get("container").filter(|name| !name.is_empty()) {
        Some(name) if containers.contains(&name) || others.contains(&name) => Ok(name),
        Some(name) => Err(Status::bad_request(format!("container {name} is not valid for pod {}", meta::name(pod)))),
        None => match containers.as_slice() {
            [only] => Ok(only),
            _ => {
                let choice = containers.join(" ");
                let mut message = format!(
                    "a container name must be specified for pod {}, choose one of: [{choice}]",
                    meta::name(pod)
                );
                if !others.is_empty() {
                    message += &format!(" or one of the init containers: [{}]", others.join(" "));
                }
                Err(Status::bad_request(message))
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn exec_is_translated_to_the_kubelets_words() {
        let pod = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"containers": [{"name": "c"}]}});
        let query = Query::parse("command=ls&command=-l+x&stdin=true&stdout=true&tty=false");
        let path = stream_path(&pod, "exec", &query).expect("one container");
        assert_eq!(path, "/exec/n/a/c?command=ls&command=-l%20x&input=1&output=1");
        assert!(stream_path(&pod, "exec", &Query::parse("container=x")).is_err());
    }

    #[test]
    fn logs_need_a_container_when_there_are_two() {
        let pod = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"containers": [{"name": "c"}, {"name": "d"}]}});
        assert_eq!(stream_path(&pod, "log", &Query::default()).expect_err("ambiguous").code, 400);
        let path = stream_path(&pod, "log", &Query::parse("container=d&follow=true&x=y")).expect("named");
        assert_eq!(path, "/containerLogs/n/a/d?follow=true");
    }
}
