//! The object of a CONNECT request: the parameters of exec, attach, port forwarding or proxy.

use serde_json::{Value, json};
use xebec_api::{GroupVersionKind, meta};

use super::attributes::without_empty;
use crate::request::{Query, RequestInfo};

/// `PodExecOptions` and its relatives, read from the URL as the handler reads them.
pub fn connect_options(kind: &GroupVersionKind, info: &RequestInfo, query: &Query) -> Value {
    let mut options = without_empty(match info.subresource.as_str() {
        "proxy" => json!({"path": info.parts.iter().skip(3).map(|part| format!("/{part}")).collect::<String>()}),
        "portforward" => {
            let ports = query.all("ports").flat_map(|ports| ports.split(',')).filter_map(|port| port.parse().ok());
            json!({"ports": ports.collect::<Vec<u16>>()})
        }
        name => {
            let command: Vec<_> = if name == "exec" { query.all("command").collect() } else { Vec::new() };
            json!({
                "stdin": query.flag("stdin"), "stdout": query.flag("stdout"), "stderr": query.flag("stderr"),
                "tty": query.flag("tty"), "container": query.get("container"), "command": command,
            })
        }
    });

    meta::set_gvk(&mut options, kind);
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_query_of_an_exec_is_its_object() {
        let query = Query::parse("command=sh&command=-c&container=c&stdin=true&tty=false");
        let info = RequestInfo::new("POST", "/api/v1/namespaces/n/pods/p/exec", &query);
        assert_eq!(
            connect_options(&GroupVersionKind::new("", "v1", "PodExecOptions"), &info, &query),
            json!({"apiVersion": "v1", "kind": "PodExecOptions", "command": ["sh", "-c"], "container": "c", "stdin": true})
        );
    }
}
