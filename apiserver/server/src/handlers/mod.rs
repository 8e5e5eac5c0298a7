//! The handlers of resource requests: they decode, call `storage` or the watch cache, and encode the response.

mod body;
mod components;
mod connect;
mod continue_token;
mod delete;
mod list_body;
mod parse;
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

pub use parse::parse;
pub use projection::start_projection;

use crate::app::App;
use crate::http::{InboundBody, Reply};
use crate::request::ResourceRequest;
use http::Request;
use xebec_api::Status;
use xebec_apiserver_core::request::Verb;

/// Handles a request for a resource.
pub async fn dispatch(
    app: &App,
    request: ResourceRequest,
    http_request: Request<InboundBody>,
) -> Result<Reply, Status> {
    request.recorder.warn_all(request.served.descriptor.custom.as_ref().and_then(|kind| kind.warning.clone()));
    check_verb(&request)?;
    projection::check(&request)?;
    if request.info.is_connect() || (request.info.api_group.is_empty() && request.info.subresource == "log") {
        return Box::pin(connect::serve(app, &request, http_request)).await;
    }

    let reads = matches!(request.info.verb, Verb::Get | Verb::List | Verb::Watch);
    let group = &request.info.api_group;
    let resource = &request.info.resource;
    request.recorder.warn_all(xebec_apiserver_core::warnings::of_resource(group, resource).map(str::to_owned));
    warn_if_idle(&request);

    if request.info.verb == Verb::Watch && crate::http::websocket::is_websocket(&request.headers) {
        crate::watch::upgrade(http_request, Box::pin(read(app, &request)).await?)
    } else if reads {
        Box::pin(read(app, &request)).await
    } else {
        change(app, &request, &body::Payload::read(&app.bodies, &request, http_request).await?).await
    }
}

/// A released route stays served, also if nothing acts on its objects. Their writers are told.
fn warn_if_idle(request: &ResourceRequest) {
    let served = &request.served;
    if matches!(request.info.verb, Verb::Create | Verb::Update | Verb::Patch)
        && let Some(gate) = served.lifecycle.lacking_gate(request.objects.registry.features())
    {
        let kind = &served.descriptor.gvk.kind;
        request.recorder.warn(format!("a {kind} is stored, but has no effect: the feature {gate} is off"));
    }
}

async fn read(app: &App, request: &ResourceRequest) -> Result<Reply, Status> {
    match (request.info.api_group.as_str(), request.info.resource.as_str()) {
        ("", "componentstatuses") => return components::read(request).await,
        _ if request.served.is_stored() => {}
        _ => return Err(Status::method_not_allowed()),
    }
    match (request.info.verb, request.info.subresource.as_str()) {
        (Verb::List, _) => read::list(request).await,
        (Verb::Watch, "") => watch::watch(app, request).await,
        (Verb::Get, "" | "status" | "approval" | "ephemeralcontainers" | "resize") => read::get(request).await,
        (Verb::Get, "scale") => scale::get(request).await,
        _ => Err(Status::path_not_found()),
    }
}

/// Each handler is boxed, so that a request allocates and moves the state of its own handler only.
async fn change(app: &App, request: &ResourceRequest, payload: &body::Payload) -> Result<Reply, Status> {
    let pipeline = &app.pipeline;
    let group = request.info.api_group.as_str();
    match (group, request.info.resource.as_str(), request.info.subresource.as_str(), request.info.verb) {
        ("", "pods", "binding", Verb::Create) | ("", "bindings", "", Verb::Create) => {
            Box::pin(pods::bind(pipeline, request, payload)).await
        }
        ("", "pods", "eviction", Verb::Create) => Box::pin(pods::evict(pipeline, request, payload)).await,
        ("", "serviceaccounts", "token", Verb::Create) => Box::pin(token_request::create(app, request, payload)).await,
        ("authentication.k8s.io" | "authorization.k8s.io", _, "", Verb::Create) => {
            Box::pin(reviews::create(&app.authenticator, &app.authorizer, request, payload)).await
        }
        (_, _, "scale", Verb::Update | Verb::Patch) => Box::pin(scale::change(pipeline, request, payload)).await,
        _ if !request.served.is_stored() => Err(Status::method_not_allowed()),
        (_, _, "", Verb::Create) => Box::pin(update::create(pipeline, request, payload)).await,
        (_, _, _, Verb::Update) => Box::pin(update::update(pipeline, request, payload)).await,
        (_, _, _, Verb::Patch) => Box::pin(patch::patch(pipeline, request, payload)).await,
        (_, _, "", Verb::Delete) => Box::pin(delete::delete(pipeline, &app.authorizer, request, payload)).await,
        (_, _, "", Verb::DeleteCollection) => Box::pin(delete::delete_collection(pipeline, request, payload)).await,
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
