//! Lists and watches of the Nodes' network fields alone (ADR 0110).

use crate::cache::{Cache, Decode, Entry};
use crate::objects::Objects;
use crate::registry::ServedResource;
use crate::request::ResourceRequest;
use std::sync::Arc;
use xebec_api::typed::node_network::{self, HEADER, NAME};
use xebec_api::{Status, codec, meta};
use xebec_apiserver_core::request::Verb;

pub fn is_requested(request: &ResourceRequest) -> bool {
    request.headers.contains_key(HEADER)
}

/// Rejects a request for a projection that is not served.
pub fn check(request: &ResourceRequest) -> Result<(), Status> {
    let Some(name) = request.headers.get(HEADER) else { return Ok(()) };

    let gvk = &request.served.descriptor.gvk;
    let is_of_nodes = gvk.group.is_empty() && gvk.kind == "Node";
    let reads_all = matches!(request.info.verb, Verb::List | Verb::Watch) && !request.has_selector();
    if name == NAME && is_of_nodes && reads_all {
        return Ok(());
    }
    Err(Status::bad_request(format!("{HEADER} must be {NAME}, on a list or watch of nodes without selectors")))
}

/// The cache that serves a list or a watch: the projection's or the resource's.
pub fn cache_for(request: &ResourceRequest) -> Arc<Cache> {
    if is_requested(request) {
        projection_cache(&request.objects, &request.served)
    } else {
        request.objects.cache(&request.served)
    }
}

/// Starts the projection's cache before its first request. Nodes that come from a failed server can then resume their watches,
/// which are up to a minute old. Otherwise each would list all Nodes.
pub fn start_projection(objects: &Objects) {
    projection_cache(objects, objects.registry.preferred("", "nodes").expect("Nodes are built in"));
}

fn projection_cache(objects: &Objects, nodes: &Arc<ServedResource>) -> Arc<Cache> {
    let decoder = || -> Decode {
        let nodes = Arc::clone(nodes);
        Arc::new(move |_, stored, revision| decode(&nodes, stored, revision).map_err(|status| status.message))
    };
    objects.caches.projection(NAME, &objects.prefix_of(nodes), decoder)
}

/// The projection of a stored Node.
pub fn decode(served: &ServedResource, stored: &[u8], revision: i64) -> Result<Entry, Status> {
    let failed = |error: &dyn std::fmt::Display| Status::internal_error(&error.to_string());

    let mut whole = codec::decode_any(stored).map_err(|error| failed(&error))?;
    meta::set_resource_version(&mut whole, revision.unsigned_abs());

    let mut node = serde_json::from_value(whole).map_err(|error| failed(&error))?;
    node_network::project(&mut node);
    let projected = serde_json::to_value(node).map_err(|error| failed(&error))?;
    Ok(served.entry(projected, revision))
}
