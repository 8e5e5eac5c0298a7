//! The handlers of resource requests: they decode, call `storage` or the watch cache, and encode the response.

mod body;
mod components;
mod connect;
mod continue_token;
mod delete;
mod list_body;
mod memory;
mod patch;
mod patch_body;
mod pods;
mod projection;
mod read;
mod respond;
mod reviews;
mod scale;
mod tables;
mod token_request;
mod unsafe_delete;
mod update;
mod watch;
mod yaml;

pub use tables::include_object;

use crate::admission::{Freshness, Scope};
use crate::app::App;
use crate::cache::{Entry, IndexKey, NODE_NAME};
use crate::filters::Exchange;
use crate::http::{InboundBody, Reply};
use crate::leadership::Fence;
use crate::registry::ServedResource;
use crate::storage::commit;
use http::{HeaderMap, Request};
use memory::RequestMemory;
use serde_json::Value;
use std::sync::Arc;
use xebec_api::Status;
use xebec_api::selector::{FieldSelector, LabelSelector, Operator};
use xebec_apiserver_core::fields as core_fields;
use xebec_apiserver_core::limits::{self, Extent};
use xebec_apiserver_core::rbac::Attributes;
use xebec_apiserver_core::registry::write::WriteRules;
use xebec_apiserver_core::request::{
    ListOptions, MediaType, NegotiationError, OptionsError, Query, RequestInfo, Transform, Verb, Wanted, WriteOptions,
    negotiate_output,
};
use xebec_apiserver_core::table::IncludeObject;
use xebec_apiserver_core::{Recorder, RequestContext, User};

/// A request's name and selectors, as a predicate on an object's key and cache entry.
pub type Filter = Arc<dyn Fn(&str, &Entry) -> bool + Send + Sync>;

/// Field manager of a client without a User-Agent.
const UNKNOWN_MANAGER: &str = "unknown";
pub const FENCE_HEADER: &str = "x-xebec-fence";

/// One authorized request for a resource.
pub struct ResourceRequest {
    /// State shared by all requests.
    pub app: Arc<App>,
    /// Verb, resource, namespace and name, from the URL.
    pub info: RequestInfo,
    /// The URL's query parameters.
    pub query: Query,
    /// User, time and fresh randomness.
    pub ctx: RequestContext,
    /// The resource, in the requested version.
    pub served: Arc<ServedResource>,
    /// The fencing token: writes fail once the client is no longer the leader.
    pub fence: Option<Fence>,
    /// The negotiated encoding and form of the response.
    pub wanted: Wanted,
    /// Whether JSON is acceptable where there is no protobuf.
    pub accepts_json: bool,
    /// The HTTP headers; empty for the server's own requests.
    pub headers: HeaderMap,
    /// Takes warnings and audit annotations.
    pub recorder: Arc<Recorder>,
    /// Which parts of the admission chain see it.
    pub admission: Scope,
    /// The revision that caches must reach before admission reads them.
    pub freshness: Arc<Freshness>,
    /// What conversion webhooks have answered for the tracking of field ownership.
    pub conversions: crate::storage::Conversions,
    /// Its part of the memory for large requests.
    memory: RequestMemory,
}

impl ResourceRequest {
    /// Parses a request's headers and query. The body is not read.
    pub fn new(
        exchange: &Exchange,
        user: User,
        served: Arc<ServedResource>,
        http_request: &Request<InboundBody>,
    ) -> Result<Self, Status> {
        let info = exchange.info.clone();
        let query = exchange.query.clone();
        info.check_route(served.descriptor.namespaced)?;

        let text =
            |name: &str| http_request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let accept = text("accept");
        let agent = text("user-agent");

        let accepts_json = accept.contains("application/json") || accept.contains("*/*");
        // The Accept header of a proxied request is for the backend.
        let accept = if info.is_connect() { "" } else { accept };
        let has_table = tables::has_table(&served, &info.subresource);
        let mut wanted = negotiate_output(accept, query.get("pretty"), agent, has_table).map_err(negotiation_status)?;
        check_transform(accept, wanted, &info, &query)?;

        let has_protobuf =
            served.descriptor.custom.is_none() || info.subresource == "scale" || wanted.transform != Transform::None;
        if wanted.media == MediaType::Protobuf && !has_protobuf {
            if !accepts_json {
                return Err(Status::not_acceptable(&["application/json", "application/yaml"]));
            }
            wanted.media = MediaType::Json;
        }

        let fence = match text(FENCE_HEADER) {
            "" => None,
            token => Some(Fence::parse(token).ok_or_else(commit::leadership_lost)?),
        };

        let now = jiff::Timestamp::now();
        exchange.app.deprecated_use.record(&served, &user, agent, now);

        let agent = agent.split('/').next().filter(|agent| !agent.is_empty());
        let manager = query.get("fieldManager").filter(|manager| !manager.is_empty());
        let memory = RequestMemory::new(exchange.app.bodies.reserve(&user.name));
        let ctx = RequestContext {
            now,
            uid: crate::router::random_uuid(),
            entropy: rand::random(),
            user,
            field_manager: manager.or(agent).unwrap_or(UNKNOWN_MANAGER).to_owned(),
        };

        Ok(Self {
            app: Arc::clone(&exchange.app),
            info,
            query,
            ctx,
            served,
            fence,
            wanted,
            accepts_json,
            headers: http_request.headers().clone(),
            recorder: Arc::clone(&exchange.recorder),
            admission: Scope::Full,
            freshness: Arc::default(),
            conversions: crate::storage::Conversions::default(),
            memory,
        })
    }

    /// A request that the server makes itself, as system:apiserver.
    pub fn internal(app: &Arc<App>, served: &Arc<ServedResource>, verb: Verb, namespace: &str, name: &str) -> Self {
        let resource = &served.descriptor.resource;
        let root = if resource.group.is_empty() { "/api".to_owned() } else { format!("/apis/{}", resource.group) };
        let path = match (served.descriptor.namespaced, name) {
            (true, "") => {
                format!("{root}/{}/namespaces/{namespace}/{}", served.descriptor.gvk.version, resource.resource)
            }
            (true, name) => {
                format!("{root}/{}/namespaces/{namespace}/{}/{name}", served.descriptor.gvk.version, resource.resource)
            }
            (false, "") => format!("{root}/{}/{}", served.descriptor.gvk.version, resource.resource),
            (false, name) => format!("{root}/{}/{}/{name}", served.descriptor.gvk.version, resource.resource),
        };
        let mut info = RequestInfo::new("GET", &path, &Query::default());
        info.verb = verb;

        let ctx = RequestContext {
            now: jiff::Timestamp::now(),
            uid: crate::router::random_uuid(),
            entropy: rand::random(),
            user: User::new("system:apiserver", &["system:masters", "system:authenticated"]),
            field_manager: "kube-apiserver".into(),
        };
        let memory = RequestMemory::new(app.bodies.reserve(&ctx.user.name));

        Self {
            app: Arc::clone(app),
            info,
            query: Query::default(),
            ctx,
            served: Arc::clone(served),
            fence: None,
            wanted: Wanted { media: MediaType::Json, transform: Transform::None, stream_watch: false, pretty: false },
            accepts_json: true,
            headers: HeaderMap::new(),
            recorder: Arc::default(),
            admission: Scope::BuiltIn,
            freshness: Arc::default(),
            conversions: crate::storage::Conversions::default(),
            memory,
        }
    }

    /// A write to another resource in the same namespace that carries out this request, which is admitted already.
    pub fn of_other(&self, group: &str, resource: &str, verb: Verb, name: &str) -> Result<Self, Status> {
        let served = self.app.objects.registry.preferred(group, resource).ok_or_else(Status::path_not_found)?;
        Ok(Self { admission: Scope::Admitted, ..self.derived(served, verb, &self.info.namespace, name) })
    }

    /// A request of the same caller, under the same leadership, for one object.
    pub fn derived(&self, served: &Arc<ServedResource>, verb: Verb, namespace: &str, name: &str) -> Self {
        Self {
            ctx: self.ctx.clone(),
            fence: self.fence.clone(),
            recorder: Arc::clone(&self.recorder),
            admission: self.admission,
            freshness: Arc::clone(&self.freshness),
            ..Self::internal(&self.app, served, verb, namespace, name)
        }
    }

    /// Checks that the caller may also `create` this resource. PUT and apply that create an object need it, and so do
    /// exec, attach and port forwarding, which WebSocket clients open with a GET.
    pub async fn authorize_create(&self) -> Result<(), Status> {
        let asked = Attributes { verb: "create", ..Attributes::of_request(&self.ctx.user, &self.info) };
        self.app.authorizer.check_attributes(&asked).await
    }

    /// Checks the limits of the object to be written, and reserves the memory that its write takes: YAML aliases and
    /// patches make a large object from a small body.
    pub fn check_limits(&self, object: &Value, old: Option<&Value>) -> Result<(), Status> {
        let extent = Extent::of(object);
        limits::check_measured(object, extent, old)?;
        self.memory.reserve_for(extent)
    }

    /// The rules of its kind in the cluster's release.
    pub fn rules(&self) -> WriteRules<'_> {
        WriteRules::new(&self.served.descriptor, self.app.objects.registry.features())
    }

    /// The release that is served now.
    pub fn release(&self) -> xebec_api::Release {
        self.app.objects.registry.features().release
    }

    /// Options of a write; `kind` names them in errors.
    pub fn write_options(&self, kind: &'static str) -> Result<WriteOptions, Status> {
        WriteOptions::parse(&self.query, kind).map_err(options_status)
    }

    /// Whether the request has a label or field selector.
    pub fn has_selector(&self) -> bool {
        ["labelSelector", "fieldSelector"].iter().any(|key| self.query.get(key).is_some_and(|value| !value.is_empty()))
    }

    /// The keys of the watch cache's index that every selected object has.
    pub fn index_keys(&self, options: &ListOptions) -> Vec<IndexKey> {
        let mut keys = Vec::new();
        if self.served.descriptor.custom.is_none()
            && let Ok(fields) = FieldSelector::parse(&options.field_selector)
            && let Some(node) = fields.exact(NODE_NAME)
            && !node.is_empty()
        {
            keys.push(IndexKey::node(node));
        }

        // A conversion webhook may change labels.
        if self.served.conversion_webhook().is_none()
            && let Ok(labels) = LabelSelector::parse(&options.label_selector)
        {
            for requirement in labels.requirements() {
                if requirement.operator == Operator::In
                    && let [value] = &requirement.values[..]
                {
                    keys.push(IndexKey::label(&requirement.key, value));
                }
            }
        }
        keys
    }

    /// Which objects the options select.
    pub fn filter(&self, options: &ListOptions) -> Result<Filter, Status> {
        let bad = |error: &dyn std::fmt::Display| Status::bad_request(error.to_string());
        let labels = LabelSelector::parse(&options.label_selector).map_err(|error| bad(&error))?;
        let fields = FieldSelector::parse(&options.field_selector).map_err(|error| bad(&error))?;
        let gvk = &self.served.descriptor.gvk;
        let defined = self.served.descriptor.custom.as_ref().map(|kind| kind.selectable.as_slice());
        core_fields::check(&fields, &gvk.group, &gvk.version, &gvk.kind, defined).map_err(Status::bad_request)?;

        // The cache knows no schema: what a CRD makes selectable is read from the object.
        let selects_content =
            fields.requirements().iter().any(|r| defined.is_some_and(|defined| defined.contains(&r.field)));
        let served = selects_content.then(|| Arc::clone(&self.served));
        let name = self.info.name.clone();
        let namespaced = self.served.descriptor.namespaced;

        Ok(Arc::new(move |key: &str, entry: &Entry| {
            let own = if namespaced { key.split_once('/').map_or(key, |(_, name)| name) } else { key };
            (name.is_empty() || own == name)
                && labels.matches(Some(&entry.labels))
                && match &served {
                    Some(served) => core_fields::matches(&fields, &served.read(entry)),
                    None => fields.matches(|field| entry.field(field)),
                }
        }))
    }
}

/// Handles a request for a resource.
pub async fn dispatch(request: ResourceRequest, http_request: Request<InboundBody>) -> Result<Reply, Status> {
    request.recorder.warn_all(request.served.descriptor.custom.as_ref().and_then(|kind| kind.warning.clone()));
    check_verb(&request)?;
    projection::check(&request)?;
    if request.info.is_connect() || (request.info.api_group.is_empty() && request.info.subresource == "log") {
        return Box::pin(connect::serve(&request, http_request)).await;
    }

    let reads = matches!(request.info.verb, Verb::Get | Verb::List | Verb::Watch);
    let group = &request.info.api_group;
    let resource = &request.info.resource;
    request.recorder.warn_all(xebec_apiserver_core::warnings::of_resource(group, resource).map(str::to_owned));

    if request.info.verb == Verb::Watch && crate::http::websocket::is_websocket(&request.headers) {
        crate::watch::upgrade(http_request, Box::pin(read(&request)).await?)
    } else if reads {
        Box::pin(read(&request)).await
    } else {
        change(&request, &body::Payload::read(&request, http_request).await?).await
    }
}

async fn read(request: &ResourceRequest) -> Result<Reply, Status> {
    match (request.info.api_group.as_str(), request.info.resource.as_str()) {
        ("", "componentstatuses") => return components::read(request).await,
        _ if request.served.is_stored() => {}
        _ => return Err(Status::method_not_allowed()),
    }
    match (request.info.verb, request.info.subresource.as_str()) {
        (Verb::List, _) => read::list(request).await,
        (Verb::Watch, "") => watch::watch(request).await,
        (Verb::Get, "" | "status" | "approval" | "ephemeralcontainers" | "resize") => read::get(request).await,
        (Verb::Get, "scale") => scale::get(request).await,
        _ => Err(Status::path_not_found()),
    }
}

/// Each handler is boxed, so that a request allocates and moves the state of its own handler only.
async fn change(request: &ResourceRequest, payload: &body::Payload) -> Result<Reply, Status> {
    let group = request.info.api_group.as_str();
    match (group, request.info.resource.as_str(), request.info.subresource.as_str(), request.info.verb) {
        ("", "pods", "binding", Verb::Create) | ("", "bindings", "", Verb::Create) => {
            Box::pin(pods::bind(request, payload)).await
        }
        ("", "pods", "eviction", Verb::Create) => Box::pin(pods::evict(request, payload)).await,
        ("", "serviceaccounts", "token", Verb::Create) => Box::pin(token_request::create(request, payload)).await,
        ("authentication.k8s.io" | "authorization.k8s.io", _, "", Verb::Create) => {
            Box::pin(reviews::create(request, payload)).await
        }
        (_, _, "scale", Verb::Update | Verb::Patch) => Box::pin(scale::change(request, payload)).await,
        _ if !request.served.is_stored() => Err(Status::method_not_allowed()),
        (_, _, "", Verb::Create) => Box::pin(update::create(request, payload)).await,
        (_, _, _, Verb::Update) => Box::pin(update::update(request, payload)).await,
        (_, _, _, Verb::Patch) => Box::pin(patch::patch(request, payload)).await,
        (_, _, "", Verb::Delete) => Box::pin(delete::delete(request, payload)).await,
        (_, _, "", Verb::DeleteCollection) => Box::pin(delete::delete_collection(request, payload)).await,
        _ => Err(Status::method_not_allowed()),
    }
}

/// 404 for subresources that the resource does not have, 405 for what discovery does not promise: a collection of
/// Namespaces, say, is not deleted.
fn check_verb(request: &ResourceRequest) -> Result<(), Status> {
    let api = &request.served.api;
    let info = &request.info;
    let verbs = match info.subresource.as_str() {
        "" => &api.verbs,
        name => &api.subresource(name).ok_or_else(Status::path_not_found)?.verbs,
    };

    let needs_name = matches!(info.verb, Verb::Update | Verb::Patch | Verb::Delete);
    // A proxy passes on every method, OPTIONS too.
    let known = verbs.contains(&info.verb.as_str()) || info.subresource == "proxy";
    if known && !(needs_name && info.name.is_empty()) { Ok(()) } else { Err(Status::method_not_allowed()) }
}

/// Rejects a Table or a metadata-only response that cannot be given as it was asked for.
fn check_transform(accept: &str, wanted: Wanted, info: &RequestInfo, query: &Query) -> Result<(), Status> {
    let not_acceptable = |message: &str| Err(Status::failure(406, "NotAcceptable", message));
    let kinds = || accept.split([';', ',']).filter_map(|parameter| parameter.trim().strip_prefix("as="));
    let is_asked = |kind: &str| kinds().any(|asked| asked == kind);
    let include = query.get("includeObject").unwrap_or_default();

    match (wanted.transform, info.verb) {
        (Transform::Table { .. }, _) if wanted.media == MediaType::Protobuf && !accept.contains("json") => {
            Err(Status::not_acceptable(&["application/json", "application/yaml", MediaType::Protobuf.as_str()]))
        }
        (Transform::Table { .. }, _) if IncludeObject::parse(include).is_none() => Err(Status::bad_request(format!(
            "Unable to convert to Table as requested: includeObject: Invalid value: {include:?}: must be 'Metadata', 'Object', 'None', or empty"
        ))),
        (Transform::PartialMetadata { .. }, Verb::List) if !is_asked("PartialObjectMetadataList") => {
            not_acceptable("you requested PartialObjectMetadata, but the requested object is a list")
        }
        (Transform::PartialMetadata { .. }, Verb::Get) if !is_asked("PartialObjectMetadata") => {
            not_acceptable("you requested PartialObjectMetadataList, but the requested object is not a list")
        }
        _ => Ok(()),
    }
}

/// The 406 or 415 for a failed content negotiation.
pub fn negotiation_status(error: NegotiationError) -> Status {
    match error {
        NegotiationError::NotAcceptable(accepted) => Status::not_acceptable(&accepted.split(", ").collect::<Vec<_>>()),
        NegotiationError::UnsupportedMediaType(accepted) => {
            Status::unsupported_media_type(&accepted.split(", ").collect::<Vec<_>>())
        }
    }
}

/// The 400 or 422 for invalid query parameters.
pub fn options_status(error: OptionsError) -> Status {
    error.to_status()
}
