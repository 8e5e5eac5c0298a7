//! This server's copy of the cluster's revoked client certificates (ADR 143).
//!
//! It is read before the first request for objects that has a certificate, so a restart readmits no client, and again with each
//! renewal of the server's lease. When it changes, the connections of revoked certificates are closed, with their watches and sessions.

use crate::http::{CertifiedConnections, ClientCertificate};
use crate::objects::Objects;
use std::sync::{Arc, PoisonError, RwLock};
use xebec_api::Status;
use xebec_pki::{REVOKED_CLIENTS_KEY, RevokedClients};

#[derive(Default)]
pub struct Revocations {
    known: RwLock<Option<Known>>,
    pub connections: Arc<CertifiedConnections>,
}

struct Known {
    list: RevokedClients,
    /// The store's revisions at the list's last change, and when it was read.
    changed_at: i64,
    read_at: i64,
}

impl Revocations {
    pub async fn refresh(&self, objects: &Objects) -> Result<(), Status> {
        let (found, revision) = objects.store.get(&objects.path(REVOKED_CLIENTS_KEY)).await?;
        let changed_at = found.as_ref().map_or(0, |found| found.mod_revision);
        let list = found.map(|found| serde_json::from_slice(&found.value)).transpose().map_err(|error| {
            Status::service_unavailable(format!("the list of revoked certificates is corrupt: {error}"))
        })?;

        // Two reads may end in either order.
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        if known.as_ref().is_some_and(|known| known.read_at > revision) {
            return Ok(());
        }
        let before = known.replace(Known { list: list.unwrap_or_default(), changed_at, read_at: revision });
        drop(known);

        // Nothing was served before the first list.
        if before.is_some_and(|before| before.changed_at != changed_at) {
            self.connections.close_revoked(|certificate| self.covers(certificate));
        }
        Ok(())
    }

    /// As of the last [`Self::refresh`].
    pub fn list(&self) -> RevokedClients {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.as_ref().map(|known| known.list.clone()).unwrap_or_default()
    }

    /// Other paths than those of objects, such as the metrics, must be served without a store too.
    pub(super) fn must_be_read_for(&self, path: &str) -> bool {
        self.known.read().unwrap_or_else(PoisonError::into_inner).is_none()
            && path.trim_start_matches('/').starts_with("api")
    }

    pub(super) fn covers(&self, certificate: &ClientCertificate) -> bool {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.as_ref().is_some_and(|known| known.list.covers(&certificate.identity.common_name, &certificate.summary))
    }
}
