//! Which versions of the built-in metrics API are served.
//!
//! A CRD or an APIService takes the place of its own version. One for `v1beta1` also ends the built-in `v1`: clients
//! prefer `v1`, and would never ask the server that was installed.

use crate::aggregation::Aggregator;
use crate::api_resource::ApiResource;
use crate::crd_registry::CrdRegistry;
use crate::objects::Objects;
use xebec_apiserver_core::request::RequestInfo;
use xebec_apiserver_core::resource_metrics::{GROUP, VERSION as BETA};

const STABLE: &str = "v1";
const STABLE_SINCE_MINOR: u32 = 37;

/// The resources of one version. Controllers that delete or watch every resource skip them, for lack of these verbs.
pub(super) fn resources(version: &str) -> [ApiResource; 2] {
    [("nodes", "NodeMetrics", false), ("pods", "PodMetrics", true)].map(|(plural, kind, namespaced)| ApiResource {
        group: GROUP.into(),
        version: version.into(),
        kind: kind.into(),
        plural: plural.into(),
        singular: String::new(),
        short_names: Vec::new(),
        categories: Vec::new(),
        namespaced,
        verbs: vec!["get", "list"],
        is_terminating: false,
        subresources: Vec::new(),
    })
}

/// The resources of all versions that are served now.
pub fn served_resources(objects: &Objects, aggregator: &Aggregator, crds: &CrdRegistry) -> Vec<ApiResource> {
    [STABLE, BETA]
        .into_iter()
        .filter(|version| is_served(objects, aggregator, crds, version))
        .flat_map(resources)
        .collect()
}

/// Whether a resource request is for the built-in API.
pub fn serves(objects: &Objects, aggregator: &Aggregator, info: &RequestInfo) -> bool {
    info.api_group == GROUP && is_served(objects, aggregator, &objects.crd_registry(), &info.api_version)
}

/// An APIService of the version itself is not looked for: the router and discovery find it first.
fn is_served(objects: &Objects, aggregator: &Aggregator, crds: &CrdRegistry, version: &str) -> bool {
    let has_crd = |version: &str| crds.all().any(|custom| custom.api.group == GROUP && custom.api.version == version);
    match version {
        BETA => !has_crd(BETA),
        STABLE => {
            objects.registry.features().release.is_at_least(STABLE_SINCE_MINOR)
                && !has_crd(STABLE)
                && !has_crd(BETA)
                && aggregator.backend(&format!("/apis/{GROUP}/{BETA}")).is_none()
        }
        _ => false,
    }
}
