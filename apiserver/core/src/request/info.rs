//! Method and path to verb and resource (apiserver `pkg/endpoints/request/requestinfo.go`).

use std::fmt;

use xebec_api::Status;
use xebec_api::selector::FieldSelector;

use super::options::Query;

/// Names under `namespaces/{name}/` that are subresources of the Namespace itself, not resources in it.
const NAMESPACE_SUBRESOURCES: [&str; 2] = ["status", "finalize"];

/// The verb of a resource request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Verb {
    /// One object.
    Get,
    /// GET of a collection.
    List,
    /// A collection's changes.
    Watch,
    /// POST.
    Create,
    /// PUT.
    Update,
    /// PATCH.
    Patch,
    /// DELETE of one object.
    Delete,
    /// DELETE of a collection.
    DeleteCollection,
    /// A method that Kubernetes has no verb for.
    Other,
}

impl Verb {
    /// As authorization and audit name it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Watch => "watch",
            Self::Create => "create",
            Self::Update => "update",
            Self::Patch => "patch",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
            Self::Other => "",
        }
    }

    /// Whether the verb changes nothing.
    pub fn is_read_only(self) -> bool {
        matches!(self, Self::Get | Self::List | Self::Watch)
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A request's place in the URL space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestInfo {
    /// Whether it concerns a resource; otherwise only `path` and `method_verb` mean something.
    pub is_resource: bool,
    /// The path as it came.
    pub path: String,
    /// The verb of a resource request.
    pub verb: Verb,
    /// The lower-cased method: the verb of a non-resource request.
    pub method_verb: String,
    /// `api` or `apis`.
    pub api_prefix: String,
    /// The API group, empty for core.
    pub api_group: String,
    /// The API version.
    pub api_version: String,
    /// The namespace, empty for cluster-scoped resources and for collections over all namespaces.
    pub namespace: String,
    /// The resource, lower-case plural.
    pub resource: String,
    /// The subresource, empty for the object itself.
    pub subresource: String,
    /// The object's name, empty for collections.
    pub name: String,
    /// Path segments from the resource on: `[pods, a, proxy, x, y]`.
    pub parts: Vec<String>,
}

impl RequestInfo {
    /// Reads method, (percent-decoded) path and query.
    pub fn new(method: &str, path: &str, query: &Query) -> Self {
        let mut info = Self::bare(method, path);
        let segments: Vec<&str> = path.trim_matches('/').split('/').collect();
        let Some(rest) = info.take_group_version(&segments) else { return info };
        let (rest, watch_prefix) = match rest {
            ["watch", rest @ ..] if !rest.is_empty() => (rest, true),
            rest => (rest, false),
        };

        info.is_resource = true;
        info.take_resource(rest);

        info.verb = match method {
            "POST" => Verb::Create,
            "GET" | "HEAD" => Verb::Get,
            "PUT" => Verb::Update,
            "PATCH" => Verb::Patch,
            "DELETE" => Verb::Delete,
            _ => Verb::Other,
        };
        info.refine_collection_verb(query, watch_prefix);
        info
    }

    /// Checks that the URL is a route of a resource with this scope.
    ///
    /// Authorization sees the namespace, name and verb of the URL. A handler that ignored one of them would do more
    /// than was authorized: a RoleBinding would reach a cluster-scoped object through `/namespaces/{name}/`.
    ///
    /// # Errors
    /// 404 for a URL that the resource does not have, 405 for a method that the URL does not have, 400 for a name
    /// that cannot be a path segment.
    pub fn check_route(&self, namespaced: bool) -> Result<(), Status> {
        let segments: Vec<&str> = self.path.trim_matches('/').split('/').collect();
        let (prefix, parts) = segments.split_at(segments.len().saturating_sub(self.parts.len()));
        // What follows `proxy` belongs to the backend.
        let own = if self.subresource == "proxy" { &parts[..parts.len().min(3)] } else { parts };
        if own.len() > 3 || prefix.iter().chain(own).any(|segment| segment.is_empty()) {
            return Err(Status::path_not_found());
        }

        let after_version = prefix.get(if self.api_prefix == "api" { 2 } else { 3 }..).unwrap_or_default();
        let watch_prefix = after_version.first() == Some(&"watch");
        let below_namespace = after_version.len() >= 2;
        if below_namespace != namespaced && (below_namespace || !own.get(1..).unwrap_or_default().is_empty()) {
            return Err(Status::path_not_found());
        }
        if watch_prefix && !self.subresource.is_empty() {
            return Err(Status::path_not_found());
        }

        let spans_namespaces = namespaced && !below_namespace;
        if watch_prefix && self.verb != Verb::Watch || spans_namespaces && !self.verb.is_read_only() {
            return Err(Status::method_not_allowed());
        }

        // The name of a list or watch comes from its field selector, and may be anything.
        let names = [&self.namespace, &self.name].into_iter().take(if own.len() > 1 { 2 } else { 1 });
        match names.filter_map(|name| Some((name, crate::metadata::path_segment_name(name).pop()?))).next() {
            Some((name, why)) => Err(Status::bad_request(format!("Name parameter invalid: {name:?}: {why}"))),
            None => Ok(()),
        }
    }

    /// Whether the request is carried to a kubelet, pod or Service: admission's CONNECT.
    pub fn is_connect(&self) -> bool {
        self.api_group.is_empty()
            && matches!(
                (self.resource.as_str(), self.subresource.as_str()),
                ("pods", "exec" | "attach" | "portforward") | ("pods" | "nodes" | "services", "proxy")
            )
    }

    fn bare(method: &str, path: &str) -> Self {
        Self {
            is_resource: false,
            path: path.to_owned(),
            verb: Verb::Other,
            method_verb: method.to_ascii_lowercase(),
            api_prefix: String::new(),
            api_group: String::new(),
            api_version: String::new(),
            namespace: String::new(),
            resource: String::new(),
            subresource: String::new(),
            name: String::new(),
            parts: Vec::new(),
        }
    }

    /// Strips `/api/{version}` or `/apis/{group}/{version}`; `None` when no resource follows.
    fn take_group_version<'a, 'p>(&mut self, segments: &'a [&'p str]) -> Option<&'a [&'p str]> {
        let (group, version, rest) = match segments {
            ["api", version, rest @ ..] if !rest.is_empty() => ("", *version, rest),
            ["apis", group, version, rest @ ..] if !rest.is_empty() => (*group, *version, rest),
            _ => return None,
        };
        self.api_prefix = segments[0].to_owned();
        self.api_group = group.to_owned();
        self.api_version = version.to_owned();
        Some(rest)
    }

    fn take_resource(&mut self, rest: &[&str]) {
        let mut parts = rest;
        if let ["namespaces", namespace, after @ ..] = rest {
            self.namespace = (*namespace).to_owned();
            if let [resource, ..] = after
                && !NAMESPACE_SUBRESOURCES.contains(resource)
            {
                parts = after;
            }
        }

        self.parts = parts.iter().map(|part| (*part).to_owned()).collect();
        let at = |n: usize| parts.get(n).map_or(String::new(), |part| (*part).to_owned());
        self.resource = at(0);
        self.name = at(1);
        self.subresource = at(2);
    }

    /// GET of a collection lists or watches, DELETE of one deletes the collection. A field selector on
    /// `metadata.name` names the object, so that a rule with resourceNames can allow the list.
    fn refine_collection_verb(&mut self, query: &Query, watch_prefix: bool) {
        if watch_prefix && self.verb == Verb::Get {
            self.verb = Verb::Watch;
            return;
        }
        if !self.name.is_empty() {
            return;
        }

        self.verb = match self.verb {
            Verb::Get if query.flag("watch") => Verb::Watch,
            Verb::Get => Verb::List,
            Verb::Delete => Verb::DeleteCollection,
            other => other,
        };

        if matches!(self.verb, Verb::List | Verb::Watch)
            && let Some(name) = query.get("fieldSelector").and_then(name_in_field_selector)
        {
            self.name = name;
        }
    }
}

fn name_in_field_selector(selector: &str) -> Option<String> {
    let selector = FieldSelector::parse(selector).ok()?;
    let name = selector.exact("metadata.name")?;
    (!matches!(name, "" | "." | "..") && !name.contains(['/', '%'])).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(request: &str, expected: &str) {
        let (method, target) = request.split_once(' ').expect("method and target");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let i = RequestInfo::new(method, path, &Query::parse(query));
        let got = if i.is_resource {
            format!(
                "{} {}/{} ns={} {}/{} {}",
                i.verb, i.api_group, i.api_version, i.namespace, i.resource, i.subresource, i.name
            )
        } else {
            format!("{} {}", i.method_verb, i.path)
        };
        assert_eq!(got, expected, "{request}");
    }

    #[test]
    fn a_url_must_fit_the_scope_of_its_resource() {
        const CLUSTER: bool = false;
        const NAMESPACED: bool = true;

        for (request, namespaced, code) in [
            ("GET /api/v1/nodes", CLUSTER, 200),
            ("GET /api/v1/watch/nodes/n", CLUSTER, 200),
            ("GET /api/v1/nodes/n/proxy/a//b/c", CLUSTER, 200),
            ("PUT /api/v1/namespaces/a/finalize", CLUSTER, 200),
            ("GET /api/v1/watch/namespaces/a", CLUSTER, 200),
            ("GET /api/v1/namespaces/a/nodes", CLUSTER, 404),
            ("GET /api/v1/watch/namespaces/a/nodes", CLUSTER, 404),
            ("DELETE /api/v1/namespaces/a/namespaces/b", CLUSTER, 404),
            ("DELETE /apis/rbac.authorization.k8s.io/v1/namespaces/a/clusterrolebindings/x", CLUSTER, 404),
            ("GET /api/v1/pods", NAMESPACED, 200),
            ("GET /api/v1/watch/namespaces/a/pods/p", NAMESPACED, 200),
            ("GET /api/v1/namespaces/a/pods/", NAMESPACED, 200),
            ("GET /api/v1/pods/p", NAMESPACED, 404),
            ("POST /api/v1/pods", NAMESPACED, 405),
            ("DELETE /api/v1/pods", NAMESPACED, 405),
            ("GET /apis//v1/pods", NAMESPACED, 404),
            ("GET /api/v1/namespaces//pods", NAMESPACED, 404),
            ("GET /api/v1/namespaces/a/pods//exec", NAMESPACED, 404),
            ("GET /api/v1/namespaces/a/pods/p/log/more", NAMESPACED, 404),
            ("GET /api/v1/watch/namespaces/a/pods/p/exec", NAMESPACED, 404),
            ("DELETE /api/v1/watch/namespaces/a/pods/p", NAMESPACED, 405),
            ("GET /api/v1/namespaces/a/pods/..", NAMESPACED, 400),
        ] {
            let (method, path) = request.split_once(' ').expect("method and path");
            let checked = RequestInfo::new(method, path, &Query::default()).check_route(namespaced);
            assert_eq!(checked.map_or_else(|status| status.code, |()| 200), code, "{request}");
        }
    }

    #[test]
    fn only_a_selector_that_holds_for_every_item_names_the_object() {
        check(r"GET /api/v1/pods?fieldSelector=spec.nodeName=x\,metadata.name\=a", "list /v1 ns= pods/ ");
        check("GET /api/v1/pods?fieldSelector=metadata.name!=a", "list /v1 ns= pods/ ");
        check("DELETE /api/v1/nodes?fieldSelector=metadata.name=a", "deletecollection /v1 ns= nodes/ ");
    }

    #[test]
    fn paths_become_resources() {
        check("GET /api/v1/namespaces", "list /v1 ns= namespaces/ ");
        check("GET /api/v1/namespaces/other", "get /v1 ns=other namespaces/ other");
        check("PUT /api/v1/namespaces/other/finalize", "update /v1 ns=other namespaces/finalize other");
        check("GET /api/v1/namespaces/other/pods", "list /v1 ns=other pods/ ");
        check("GET /api/v1/namespaces/other/pods?watch=true", "watch /v1 ns=other pods/ ");
        check("GET /api/v1/namespaces/other/pods?watch=0", "list /v1 ns=other pods/ ");
        check("GET /api/v1/watch/namespaces/other/pods", "watch /v1 ns=other pods/ ");
        check("GET /api/v1/pods?fieldSelector=metadata.name%3Da", "list /v1 ns= pods/ a");
        check("DELETE /api/v1/namespaces/other/pods", "deletecollection /v1 ns=other pods/ ");
        check("DELETE /api/v1/namespaces/other/pods/foo", "delete /v1 ns=other pods/ foo");
        check("PATCH /apis/apps/v1/namespaces/d/deployments/x/scale", "patch apps/v1 ns=d deployments/scale x");
        check(
            "POST /apis/rbac.authorization.k8s.io/v1/clusterroles",
            "create rbac.authorization.k8s.io/v1 ns= clusterroles/ ",
        );
        check("GET /apis/apps/v1", "get /apis/apps/v1");
        check("GET /api/v1", "get /api/v1");
        check("GET /healthz", "get /healthz");
    }
}
