//! The Endpoints of a Service that selects pods.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Endpoints, Pod, Service};

use crate::wrappers::conversion::cached_all;
use live::Action;

/// What is seen of one Service.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The Service to reconcile, as cached.
    pub service: Arc<Service>,
    /// Pods of its namespace that its selector may select.
    pub pods: Vec<Arc<Pod>>,
    /// Its Endpoints.
    pub endpoints: Option<Arc<Endpoints>>,
}

impl Observed {
    fn complete(&self) -> live::endpoint::LegacyObserved {
        live::endpoint::LegacyObserved {
            service: self.service.clone(),
            pods: cached_all(&self.pods),
            endpoints: self.endpoints.clone(),
        }
    }
}

/// One Endpoints object of the Service's name.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    live::endpoint::reconcile_legacy(&observed.complete())
}
