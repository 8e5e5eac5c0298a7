//! Makes a [`ResourceRequest`] of a client's authorized request.

use super::tables;
use crate::app::App;
use crate::http::{Exchange, InboundBody, negotiation_status, random_uuid};
use crate::leadership::Fence;
use crate::registry::ServedResource;
use crate::request::{AdmissionScope, Conversions, Impersonated, RequestMemory, ResourceRequest, author_of};
use crate::storage::commit;
use http::Request;
use std::sync::Arc;
use xebec_api::Status;
use xebec_apiserver_core::request::{MediaType, Query, RequestInfo, Transform, Verb, Wanted, negotiate_output};
use xebec_apiserver_core::table::IncludeObject;
use xebec_apiserver_core::{RequestContext, User};

/// Field manager of a client without a User-Agent.
const UNKNOWN_MANAGER: &str = "unknown";
const FENCE_HEADER: &str = "x-xebec-fence";

/// Parses a request's headers and query. The body is not read.
pub fn parse(
    app: &App,
    exchange: &Exchange,
    user: User,
    served: Arc<ServedResource>,
    http_request: &Request<InboundBody>,
) -> Result<ResourceRequest, Status> {
    let info = exchange.info.clone();
    let query = exchange.query.clone();
    info.check_route(served.descriptor.namespaced)?;

    let text = |name: &str| http_request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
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
    app.deprecated_use.record(&served, &info.subresource, &user, agent, now);

    let agent = agent.split('/').next().filter(|agent| !agent.is_empty());
    let manager = query.get("fieldManager").filter(|manager| !manager.is_empty());
    let memory = RequestMemory::new(app.bodies.reserve(&user.name));
    let client = (!info.verb.is_read_only()).then(|| Arc::new(author_of(exchange, &user, http_request)));
    let ctx = RequestContext {
        now,
        uid: random_uuid(),
        entropy: rand::random(),
        user,
        field_manager: manager.or(agent).unwrap_or(UNKNOWN_MANAGER).to_owned(),
    };

    Ok(ResourceRequest {
        objects: Arc::clone(&app.objects),
        info,
        query,
        ctx,
        served,
        fence,
        wanted,
        accepts_json,
        headers: http_request.headers().clone(),
        recorder: Arc::clone(&exchange.recorder),
        admission: AdmissionScope::Full,
        is_impersonated: http_request.extensions().get::<Impersonated>().is_some(),
        client,
        freshness: Arc::default(),
        conversions: Conversions::default(),
        memory,
    })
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
