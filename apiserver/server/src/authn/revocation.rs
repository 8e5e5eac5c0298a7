//! This server's copy of the cluster's revoked client certificates (ADR 143).
//!
//! It is read before the first request for objects that has a certificate, so a restart readmits no client, and again with each
//! renewal of the server's lease.

use crate::http::ClientCertificate;
use crate::objects::Objects;
use std::sync::{PoisonError, RwLock};
use xebec_api::Status;
use xebec_pki::{REVOKED_CLIENTS_KEY, RevokedClients};

/// The list, and the store's revision at which it was read.
#[derive(Default)]
pub struct Revocations(RwLock<Option<(RevokedClients, i64)>>);

impl Revocations {
    pub async fn refresh(&self, objects: &Objects) -> Result<(), Status> {
        let (found, revision) = objects.store.get(&objects.path(REVOKED_CLIENTS_KEY)).await?;
        let list = found.map(|found| serde_json::from_slice(&found.value)).transpose().map_err(|error| {
            Status::service_unavailable(format!("the list of revoked certificates is corrupt: {error}"))
        })?;

        // Two reads may end in either order.
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if known.as_ref().is_none_or(|(_, read_at)| *read_at <= revision) {
            *known = Some((list.unwrap_or_default(), revision));
        }
        Ok(())
    }

    /// Other paths than those of objects, such as the metrics, must be served without a store too.
    pub(super) fn must_be_read_for(&self, path: &str) -> bool {
        self.0.read().unwrap_or_else(PoisonError::into_inner).is_none()
            && path.trim_start_matches('/').starts_with("api")
    }

    pub(super) fn covers(&self, certificate: &ClientCertificate) -> bool {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner);
        known.as_ref().is_some_and(|(list, _)| list.covers(&certificate.identity.common_name, &certificate.summary))
    }
}
