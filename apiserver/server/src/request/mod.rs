//! A request for a resource, a client's or the server's own, as handlers, the write pipeline and admission share it.

mod memory;
mod selectors;
mod versions;

pub use memory::RequestMemory;
pub use selectors::Filter;
pub use versions::Conversions;

use crate::authz::Authorizer;
use crate::freshness::Freshness;
use crate::http::{Exchange, InboundBody, options_status};
use crate::leadership::Fence;
use crate::objects::Objects;
use crate::registry::ServedResource;
use crate::store::own_author;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderValue, Request};
use serde_json::Value;
use std::sync::Arc;
use xebec_api::Status;
use xebec_apiserver_core::admission;
use xebec_apiserver_core::limits::{self, Extent};
use xebec_apiserver_core::rbac::Attributes;
use xebec_apiserver_core::registry::write::WriteRules;
use xebec_apiserver_core::request::{Query, RequestInfo, Wanted, WriteOptions};
use xebec_apiserver_core::table::IncludeObject;
use xebec_apiserver_core::{Recorder, RequestContext, User};
use xebec_journal_core::Author;

/// One authorized request for a resource.
pub struct ResourceRequest {
    /// The objects that it reads and writes.
    pub objects: Arc<Objects>,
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
    pub admission: AdmissionScope,
    /// Whether the user in `ctx` is impersonated.
    pub is_impersonated: bool,
    /// The client's write that it is or carries out; `None` for a read, and for the server's own request.
    pub client: Option<Arc<Author>>,
    /// The revision that caches must reach before admission reads them.
    pub freshness: Arc<Freshness>,
    /// What conversion webhooks have answered for the tracking of field ownership.
    pub conversions: Conversions,
    /// Its part of the memory for large requests.
    pub memory: RequestMemory,
}

/// The extension of an HTTP request whose user is impersonated.
#[derive(Clone)]
pub struct Impersonated {
    /// The name of the user who was authenticated.
    pub by: String,
}

/// Who has sent a request, for the journal. `user` is the one whose permissions it has.
pub fn author_of(exchange: &Exchange, user: &User, request: &Request<InboundBody>) -> Author {
    let user_agent = request.headers().get(USER_AGENT).map_or(&[][..], HeaderValue::as_bytes);
    Author {
        user: user.name.clone(),
        impersonator: request.extensions().get::<Impersonated>().map(|found| found.by.clone()).unwrap_or_default(),
        user_agent: String::from_utf8_lossy(user_agent).into_owned(),
        address: exchange.peer.address.ip().to_canonical().to_string(),
        verb: exchange.info.verb.as_str().to_owned(),
        subresource: exchange.info.subresource.clone(),
        undo: String::new(),
    }
}

/// Which parts of the admission chain see a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdmissionScope {
    /// A client's request: all, unless it puts a NetworkPolicy in force.
    Full,
    /// The server's own write: built-in plugins only, so that no webhook or quota can keep a master from starting.
    BuiltIn,
    /// A write that carries out a request which is already admitted, such as the pod update of a Binding: none.
    Admitted,
}

impl ResourceRequest {
    /// Whether admission policies, webhooks and quotas see `admitted`, which is this request.
    pub fn has_configured_admission(&self, admitted: &admission::Request<'_>) -> bool {
        self.admission == AdmissionScope::Full && (self.is_impersonated || !admission::is_enforcement(admitted))
    }

    /// Checks that the caller may also `create` this resource. PUT and apply that create an object need it, and so do
    /// exec, attach and port forwarding, which WebSocket clients open with a GET.
    pub async fn authorize_create(&self, authorizer: &Authorizer) -> Result<(), Status> {
        let asked = Attributes { verb: "create", ..Attributes::of_request(&self.ctx.user, &self.info) };
        authorizer.check_attributes(&asked).await
    }

    /// Checks the limits of the object to be written, and reserves the memory that its write takes: YAML aliases and
    /// patches make a large object from a small body.
    pub fn check_limits(&self, object: &Value, old: Option<&Value>) -> Result<(), Status> {
        let extent = Extent::of(object);
        limits::check_measured(object, extent, old)?;
        self.memory.reserve_for(extent)
    }

    /// Whom the journal names for its writes.
    pub fn author(&self) -> Arc<Author> {
        self.client.clone().unwrap_or_else(|| own_author(self.info.verb.as_str(), &self.info.subresource))
    }

    /// The rules of its kind in the cluster's release.
    pub fn rules(&self) -> WriteRules<'_> {
        WriteRules::new(&self.served.descriptor, self.objects.registry.features()).recording(&self.recorder)
    }

    /// The release that is served now.
    pub fn release(&self) -> xebec_api::Release {
        self.objects.registry.features().release
    }

    /// Options of a write; `kind` names them in errors.
    pub fn write_options(&self, kind: &'static str) -> Result<WriteOptions, Status> {
        WriteOptions::parse(&self.query, kind).map_err(options_status)
    }
}

/// What the client wants in the `object` of each row of a Table.
pub fn include_object(query: &Query) -> IncludeObject {
    IncludeObject::parse(query.get("includeObject").unwrap_or_default()).unwrap_or(IncludeObject::Metadata)
}
