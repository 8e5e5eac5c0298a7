//! A Service's backends: EndpointSlices, and the legacy Endpoints.

mod legacy;

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{
    core::v1::{Node, Pod, Service},
    discovery::v1::EndpointSlice,
};

pub use self::legacy::{Observed as LegacyObserved, reconcile as reconcile_legacy};
use crate::wrappers::conversion::cached_all;
use live::Action;
pub use live::endpoint::{
    MANAGED_BY, MANAGER, MIRROR, MirrorObserved, SERVICE_NAME, ZONE, is_managed, is_topology_aware, mirror,
    zone_capacity,
};

/// What is seen of one Service.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The Service to reconcile, as cached.
    pub service: Arc<Service>,
    /// Pods of its namespace that its selector may select.
    pub pods: Vec<Arc<Pod>>,
    /// The Service's slices that this controller manages.
    pub slices: Vec<Arc<EndpointSlice>>,
    /// The pods' nodes by name, for their zones; all nodes if the Service is topology aware.
    pub nodes: BTreeMap<String, Arc<Node>>,
}

impl Observed {
    fn complete(&self) -> live::endpoint::Observed {
        live::endpoint::Observed {
            service: self.service.clone(),
            pods: cached_all(&self.pods),
            slices: self.slices.clone(),
            nodes: self.nodes.clone(),
        }
    }
}

/// Writes as few slices as the change needs.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    live::endpoint::reconcile(&observed.complete())
}
