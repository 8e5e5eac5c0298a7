//! The open connections that have a client certificate, so that a revocation can end their watches and sessions.

use super::{ClientCertificate, Peer};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use xebec_client::connection_shares::Slot;

/// A slot lives as long as its connection, also after an upgrade.
#[derive(Default)]
pub struct CertifiedConnections(Mutex<Vec<(Weak<Slot>, Arc<Peer>)>>);

impl CertifiedConnections {
    pub(super) fn add(&self, slot: &Arc<Slot>, peer: &Arc<Peer>) {
        let mut connections = self.0.lock();
        // Before it grows, so that it stays within twice the most connections that were open at once.
        if connections.len() == connections.capacity() {
            connections.retain(|(slot, _)| slot.strong_count() > 0);
            let open = connections.len();
            connections.reserve(open);
        }
        connections.push((Arc::downgrade(slot), Arc::clone(peer)));
    }

    pub fn close_revoked(&self, is_revoked: impl Fn(&ClientCertificate) -> bool) {
        for (slot, peer) in self.0.lock().iter() {
            if let Some(slot) = slot.upgrade()
                && let Some(certificate) = peer.certificate.as_ref().filter(|certificate| is_revoked(certificate))
            {
                let user = &certificate.identity.common_name;
                tracing::info!(user, address = %peer.address, "closing a connection whose certificate is revoked");
                slot.close();
            }
        }
    }
}
