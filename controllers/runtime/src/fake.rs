//! An API server in memory for tests of the engine: objects, versions, watches that can be held back.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
};

use futures::{StreamExt, stream};
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Bytes, Frame};
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

/// Stands for the identity of the controller manager itself.
pub(crate) const PROCESS: &str = "kube-controller-manager";

/// Every change of an object with this name is refused, as by an admission policy.
pub(crate) const REFUSED: &str = "a-refused";
/// Nothing can be created in this namespace.
pub(crate) const TERMINATING: &str = "terminating";
/// An object with this name outlives its deletion, as with a finalizer.
pub(crate) const HELD: &str = "held";

/// The objects that an installed metrics API lists.
pub(crate) const POD_METRICS: &str = "podmetrics";
/// The kubelets' stats summaries, each under its node's name. A kubelet without one never responds.
pub(crate) const SUMMARIES: &str = "summaries";

type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;
type Id = (String, String, String);

#[derive(Default)]
pub(crate) struct State {
    pub(crate) objects: BTreeMap<Id, Value>,
    pub(crate) log: Vec<String>,
    /// Every request for a resource, as `ACCOUNT VERB GROUP RESOURCE[/SUBRESOURCE]`.
    pub(crate) audit: BTreeSet<String>,
    /// The GET requests for resources, plus the objects that lists have returned.
    pub(crate) reads: u64,
    history: Vec<(u64, String, String)>,
    version: u64,
    held: bool,
    /// Whether discovery lists the stable kinds of Kubernetes 1.37.
    serves_later_kinds: bool,
    /// The published gates; `None` if the server publishes nothing.
    gates: Option<Value>,
    /// Whether discovery lists Widgets.
    serves_widgets: bool,
    /// The requests that fail, by method and resource.
    failing: Option<(Method, &'static str)>,
    /// Whether a creation is committed, and then times out.
    loses_responses: bool,
}

/// The server. Clones share it.
#[derive(Clone)]
pub(crate) struct Fake {
    state: Arc<Mutex<State>>,
    /// Length of the history that watches may see.
    delivered: watch::Sender<usize>,
}

impl Fake {
    pub(crate) fn new() -> Self {
        let fake = Self { state: Arc::default(), delivered: watch::Sender::new(0) };
        fake.publish_gates(Some(json!({ "DRADeviceTaints": true, "DRADeviceTaintRules": true })));
        fake
    }

    pub(crate) fn publish_gates(&self, gates: Option<Value>) {
        self.state.lock().gates = gates;
    }

    pub(crate) fn client(&self) -> kube::Client {
        self.client_as(PROCESS)
    }

    pub(crate) fn client_as(&self, account: &str) -> kube::Client {
        let (fake, account) = (self.clone(), account.to_owned());
        let service = tower::service_fn(move |request| {
            let (fake, account) = (fake.clone(), account.clone());
            async move { Ok::<_, Infallible>(fake.answer(&account, request).await) }
        });
        kube::Client::new(service, "default")
    }

    /// Keeps watches from seeing anything new.
    pub(crate) fn hold(&self, held: bool) {
        let length = {
            let mut state = self.state.lock();
            state.held = held;
            state.history.len()
        };
        if !held {
            self.delivered.send_replace(length);
        }
    }

    pub(crate) fn serve_later_kinds(&self, is_served: bool) {
        self.state.lock().serves_later_kinds = is_served;
    }

    pub(crate) fn serve_widgets(&self) {
        self.state.lock().serves_widgets = true;
    }

    pub(crate) fn fail(&self, requests: Option<(Method, &'static str)>) {
        self.state.lock().failing = requests;
    }

    pub(crate) fn lose_responses_to_creations(&self) {
        self.state.lock().loses_responses = true;
    }

    pub(crate) fn remove(&self, plural: &str, namespace: &str, name: &str) {
        self.store((plural.to_owned(), namespace.to_owned(), name.to_owned()), None);
    }

    pub(crate) fn put(&self, plural: &str, namespace: &str, object: Value) -> Value {
        let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        self.store((plural.to_owned(), namespace.to_owned(), name), Some(object))
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.lock())
    }

    pub(crate) fn of(&self, plural: &str) -> Vec<Value> {
        let state = self.state.lock();
        state.objects.iter().filter(|(id, _)| id.0 == plural).map(|(_, object)| object.clone()).collect()
    }

    /// Waits until the objects are as `condition` wants them, for a minute at most.
    pub(crate) async fn wait_for(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let mut changes = self.delivered.subscribe();
        let wait = async {
            while !condition(self) {
                changes.changed().await.expect("the sender lives in self");
            }
        };
        let bound = std::time::Duration::from_secs(60);
        if tokio::time::timeout(bound, wait).await.is_err() {
            panic!("never: {what}; did {:#?}", self.read(|state| state.log.clone()));
        }
    }

    fn store(&self, id: Id, object: Option<Value>) -> Value {
        let (object, delivered) = {
            let mut state = self.state.lock();
            state.version += 1;
            let version = state.version;
            let known = state.objects.get(&id).cloned();
            let kind = match (&known, &object) {
                (_, None) => "DELETED",
                (None, Some(_)) => "ADDED",
                (Some(_), Some(_)) => "MODIFIED",
            };
            let mut object = object.or(known).unwrap_or_default();
            object["metadata"]["resourceVersion"] = json!(version.to_string());
            if object["metadata"]["uid"].is_null() {
                object["metadata"]["uid"] = json!(format!("uid-{version}"));
            }
            if !id.1.is_empty() {
                object["metadata"]["namespace"] = json!(id.1);
            }
            if kind == "DELETED" {
                state.objects.remove(&id);
            } else {
                state.objects.insert(id.clone(), object.clone());
            }
            // The type comes first, as API servers write it: caches do not read an event otherwise.
            let event = format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n");
            state.history.push((version, id.0, event));
            (object, (!state.held).then_some(state.history.len()))
        };
        if let Some(length) = delivered {
            self.delivered.send_replace(length);
        }
        object
    }

    async fn answer(&self, account: &str, request: Request<Body>) -> Answer {
        let (parts, body) = request.into_parts();
        let body = body.collect().await.expect("bodies in memory are whole").to_bytes();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let path: Vec<&str> = parts.uri.path().trim_matches('/').split('/').collect();
        if parts.uri.path() == xebec_client::features::PATH {
            return match self.read(|state| state.gates.clone()) {
                Some(gates) => reply(&json!({ "version": "1.37", "gates": gates })),
                None => failure(403, "Forbidden"),
            };
        }
        if let Some(document) = self.read(|state| discovery(&path, state)) {
            return reply(&document);
        }
        let (group, rest) = if path[0] == "api" { ("core", &path[2..]) } else { (path[1], &path[3..]) };
        let (namespace, rest) = match rest {
            ["namespaces", namespace, rest @ ..] if !matches!(rest, [] | ["status" | "finalize"]) => (*namespace, rest),
            rest => ("", rest),
        };
        let (plural, name) = (rest[0], rest.get(1).copied());
        let query = parts.uri.query().unwrap_or_default();
        let resource = rest.get(2).map_or(plural.to_owned(), |subresource| format!("{plural}/{subresource}"));
        self.state.lock().audit.insert(format!("{account} {} {group} {resource}", verb(&parts.method, name, query)));
        self.delivered.send_modify(|_| {});
        if parts.method == Method::GET {
            self.state.lock().reads += 1;
        } else {
            let entry = format!("{} {}", parts.method, parts.uri.path());
            self.state.lock().log.push(entry);
        }
        if parts.method != Method::GET && name == Some(REFUSED) {
            return failure(403, "Forbidden");
        }
        if self.read(|state| state.failing == Some((parts.method.clone(), plural))) {
            return failure(503, "ServiceUnavailable");
        }
        let id = |name: &str| (plural.to_owned(), namespace.to_owned(), name.to_owned());
        match (parts.method, name) {
            (Method::GET, None) if query.contains("watch=") => self.watch(plural, query),
            (Method::GET, None) if group == "metrics.k8s.io" => self.list(POD_METRICS, namespace),
            (Method::GET, None) => self.list(plural, namespace),
            (Method::GET, Some(name)) if resource == "nodes/proxy" => self.summary(name).await,
            (Method::POST, None) if plural == "subjectaccessreviews" => {
                reply(&json!({ "status": { "allowed": true } }))
            }
            (Method::POST, Some(_)) if resource.ends_with("/token") => reply(&json!({ "status": { "token": "t" } })),
            (Method::GET, Some(name)) if resource.ends_with("/scale") => reply(&json!({
                "metadata": { "name": name }, "spec": { "replicas": 1 }, "status": { "selector": format!("app={name}") } })),
            (Method::PUT, Some(_)) if resource.ends_with("/scale") => reply(&body),
            (Method::POST, None) if namespace == TERMINATING => namespace_terminating(),
            (Method::POST, None) => {
                let mut object = body;
                let version = self.state.lock().version;
                if object["metadata"]["name"].is_null()
                    && let Some(prefix) = object["metadata"]["generateName"].as_str()
                {
                    object["metadata"]["name"] = json!(format!("{prefix}{version}"));
                }
                let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
                if self.read(|state| state.objects.contains_key(&id(&name))) {
                    return failure(409, "AlreadyExists");
                }
                let created = self.store(id(&name), Some(object));
                if self.read(|state| state.loses_responses) { failure(504, "Timeout") } else { reply(&created) }
            }
            (method, Some(name)) => {
                let Some(old) = self.read(|state| state.objects.get(&id(name)).cloned()) else {
                    return failure(404, "NotFound");
                };
                match method {
                    Method::GET => reply(&old),
                    Method::PUT => {
                        let versions = [&body, &old].map(|o| o["metadata"]["resourceVersion"].clone());
                        if versions[0] != versions[1] {
                            return failure(409, "Conflict");
                        }
                        reply(&self.store(id(name), Some(body)))
                    }
                    Method::PATCH => reply(&self.store(id(name), Some(patched(old, body, &parts.headers)))),
                    _ if name == HELD => reply(&old),
                    _ => reply(&self.store(id(name), None)),
                }
            }
            _ => failure(405, "MethodNotAllowed"),
        }
    }

    async fn summary(&self, node: &str) -> Answer {
        let id = (SUMMARIES.to_owned(), String::new(), node.to_owned());
        let summary = self.state.lock().objects.get(&id).cloned();
        let Some(summary) = summary else { return std::future::pending().await };
        reply(&summary)
    }

    fn list(&self, plural: &str, namespace: &str) -> Answer {
        let mut items = self.of(plural);
        items.retain(|item| namespace.is_empty() || item["metadata"]["namespace"] == namespace);
        self.state.lock().reads += items.len() as u64;
        let version = self.state.lock().version.to_string();
        reply(&json!({ "kind": "List", "metadata": { "resourceVersion": version }, "items": items }))
    }

    fn watch(&self, plural: &str, query: &str) -> Answer {
        let from: u64 = query
            .split('&')
            .find_map(|part| part.strip_prefix("resourceVersion="))
            .and_then(|version| version.parse().ok())
            .unwrap_or(0);
        let (state, plural) = (self.state.clone(), plural.to_owned());
        let delivered = self.delivered.subscribe();
        let lines = stream::unfold((0, delivered), move |(position, mut delivered)| {
            let (state, plural) = (state.clone(), plural.clone());
            async move {
                let until = *delivered.wait_for(|until| *until > position).await.ok()?;
                let mut text = String::new();
                for (version, kind, event) in &state.lock().history[position..until] {
                    if *version > from && *kind == plural {
                        text.push_str(event);
                    }
                }
                Some((Ok::<_, Infallible>(Frame::data(Bytes::from(text))), (until, delivered)))
            }
        });
        Response::new(StreamBody::new(lines.boxed()).boxed_unsync())
    }
}

fn reply(value: &Value) -> Answer {
    Response::new(Full::new(Bytes::from(value.to_string())).boxed_unsync())
}

fn failure(code: u16, reason: &str) -> Answer {
    let status = json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": reason,
        "code": code, "message": reason, "metadata": {} });
    let mut response = reply(&status);
    *response.status_mut() = http::StatusCode::from_u16(code).expect("codes used here are valid");
    response
}

fn namespace_terminating() -> Answer {
    let details = json!({ "causes": [{ "reason": "NamespaceTerminating" }] });
    let status = json!({ "status": "Failure", "code": 403, "reason": "Forbidden", "details": details });
    let mut answer = reply(&status);
    *answer.status_mut() = http::StatusCode::FORBIDDEN;
    answer
}

fn verb(method: &Method, name: Option<&str>, query: &str) -> &'static str {
    match (method.as_str(), name) {
        ("GET", None) if query.contains("watch=") => "watch",
        ("GET", None) => "list",
        ("GET", _) => "get",
        ("POST", _) => "create",
        ("PUT", _) => "update",
        ("PATCH", _) => "patch",
        (_, None) => "deletecollection",
        (_, Some(_)) => "delete",
    }
}

/// Discovery lists ConfigMaps and ReplicationControllers, and Widgets on demand. The later kinds are found only in their groups' own
/// documents.
fn discovery(path: &[&str], state: &State) -> Option<Value> {
    let resource = |name: &str, kind: &str| json!({ "name": name, "singularName": "", "kind": kind, "namespaced": true, "verbs": ["list", "watch", "delete"] });
    match path {
        ["apis"] => Some(json!({ "groups": [] })),
        ["api", "v1"] => {
            let mut resources =
                vec![resource("configmaps", "ConfigMap"), resource("replicationcontrollers", "ReplicationController")];
            resources.extend(state.serves_widgets.then(|| resource("widgets", "Widget")));
            Some(json!({ "groupVersion": "v1", "resources": resources }))
        }
        ["apis", group, "v1"] => {
            let later = [
                resource("devicetaintrules", "DeviceTaintRule"),
                resource("clustertrustbundles", "ClusterTrustBundle"),
            ];
            let resources = if state.serves_later_kinds { later.to_vec() } else { Vec::new() };
            Some(json!({ "groupVersion": format!("{group}/v1"), "resources": resources }))
        }
        _ => None,
    }
}

/// Of a strategic merge patch, only the conditions are merged by their key.
fn patched(mut object: Value, mut patch: Value, headers: &http::HeaderMap) -> Value {
    if headers[http::header::CONTENT_TYPE] == "application/strategic-merge-patch+json"
        && let Some(Value::Array(conditions)) = patch.pointer_mut("/status/conditions")
    {
        for condition in conditions {
            let mut stored = object["status"]["conditions"].as_array().into_iter().flatten();
            let mut merged = stored.find(|old| old["type"] == condition["type"]).cloned().unwrap_or_default();
            json_patch::merge(&mut merged, condition);
            *condition = merged;
        }
    }

    json_patch::merge(&mut object, &patch);
    object
}
