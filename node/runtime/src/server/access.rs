//! The permission that each kubelet request needs, and the methods that each path takes.

use http::Method;
use k8s_openapi::api::authorization::v1::ResourceAttributes;

/// A verb on a subresource of this Node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Permission {
    pub(crate) verb: &'static str,
    pub(crate) subresource: &'static str,
}

impl Permission {
    /// The permission that a request needs; `None` for a method that is not served.
    pub(crate) fn of(method: &Method, path: &[&str]) -> Option<Self> {
        let first = path.first().copied().unwrap_or_default();
        // A WebSocket upgrade is a GET, which must not make read access enough to run commands.
        if *method == Method::CONNECT || matches!(first, "exec" | "attach" | "portForward") {
            return Some(Self { verb: "create", subresource: "proxy" });
        }

        let verb = match *method {
            Method::GET | Method::HEAD => "get",
            Method::POST => "create",
            Method::PUT => "update",
            Method::DELETE => "delete",
            _ => return None,
        };

        let subresource = match first {
            "metrics" => "metrics",
            "stats" => "stats",
            "healthz" => "healthz",
            "configz" | "flagz" => "configz",
            "statusz" => "statusz",
            "checkpoint" => "checkpoint",
            "logs" => "log",
            "pods" | "runningpods" => "pods",
            _ => "proxy",
        };
        Some(Self { verb, subresource })
    }

    /// What is asked for if this one is refused. These subresources were split off `proxy`, which still opens them (KEP-2862).
    pub(crate) fn broader(self) -> Option<Self> {
        matches!(self.subresource, "pods" | "healthz" | "configz").then_some(Self { subresource: "proxy", ..self })
    }

    pub(crate) fn on(self, node: &str) -> ResourceAttributes {
        ResourceAttributes {
            verb: Some(self.verb.to_owned()),
            version: Some("v1".into()),
            resource: Some("nodes".into()),
            subresource: Some(self.subresource.to_owned()),
            name: Some(node.to_owned()),
            ..Default::default()
        }
    }
}

/// The `Allow` header of the response 405, if the path is served but not with this method.
pub(crate) fn other_methods(method: &Method, path: &[&str]) -> Option<&'static str> {
    let allowed = match *path.first()? {
        "attach" | "exec" | "logs" | "portForward" => "GET, POST",
        "configz" | "containerLogs" | "metrics" | "pods" | "runningpods" | "stats" => "GET",
        "healthz" | "livez" | "readyz" => "GET",
        _ => return None,
    };
    allowed.split(", ").all(|name| name != method.as_str()).then_some(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_subresource_opens_pods_but_not_metrics() {
        let broader = |path| Permission::of(&Method::GET, &[path]).unwrap().broader();
        assert_eq!(broader("pods"), Some(Permission { verb: "get", subresource: "proxy" }));
        assert_eq!(broader("metrics"), None);
    }

    #[test]
    fn node_logs_need_the_log_subresource_and_no_other_opens_them() {
        let permission = Permission::of(&Method::GET, &["logs"]).unwrap();
        assert_eq!((permission, permission.broader()), (Permission { verb: "get", subresource: "log" }, None));
    }

    #[test]
    fn tunnels_and_streams_need_create_on_the_proxy_subresource() {
        let create = Some(Permission { verb: "create", subresource: "proxy" });
        assert_eq!(Permission::of(&Method::CONNECT, &["stats"]), create);
        assert_eq!(Permission::of(&Method::GET, &["exec", "a", "p", "c"]), create);
        let stats = Some(Permission { verb: "get", subresource: "stats" });
        assert_eq!(Permission::of(&Method::GET, &["stats", "summary"]), stats);
    }

    #[test]
    fn a_path_that_is_served_names_its_methods_to_a_request_with_another() {
        assert_eq!(other_methods(&Method::POST, &["containerLogs", "a", "p", "c"]), Some("GET"));
        assert_eq!(other_methods(&Method::DELETE, &["logs"]), Some("GET, POST"));
        assert_eq!(other_methods(&Method::POST, &["logs"]), None);
        assert_eq!(other_methods(&Method::GET, &["stats", "absent"]), None);
        assert_eq!(other_methods(&Method::DELETE, &["absent"]), None);
    }
}
