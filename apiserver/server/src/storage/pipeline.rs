//! What all writes of a server share.

use super::quota::QuotaLocks;
use super::space::Space;
use crate::admission::Chain;
use crate::authz::Authorizer;
use crate::http::BodyBudget;
use crate::objects::Objects;
use crate::services::Allocator;
use std::sync::Arc;

/// The parts that a write passes on its way to the store.
pub struct Pipeline {
    /// Objects in store and cache.
    pub objects: Arc<Objects>,
    /// Mutating and validating admission.
    pub admission: Chain,
    /// The ranges of ClusterIPs and node ports.
    pub allocator: Allocator,
    /// The namespaces' bytes.
    pub space: Space,
    /// An update that creates its object needs a further permission.
    pub(super) authorizer: Arc<Authorizer>,
    /// Requests that no client has sent are charged too.
    pub(super) bodies: BodyBudget,
    pub(super) quota_locks: QuotaLocks,
}

impl Pipeline {
    pub fn new(
        objects: Arc<Objects>,
        admission: Chain,
        allocator: Allocator,
        authorizer: Arc<Authorizer>,
        bodies: BodyBudget,
    ) -> Self {
        Self {
            objects,
            admission,
            allocator,
            space: Space::new(),
            authorizer,
            bodies,
            quota_locks: QuotaLocks::default(),
        }
    }
}
