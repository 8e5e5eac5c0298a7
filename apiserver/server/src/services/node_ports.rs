//! The claimed node ports of the cluster, in upstream's place and form (kubernetes
//! `pkg/registry/core/service/allocator/storage/storage.go`): a stock API server on the same store sees them, and we see
//! what it claims.

use super::Allocator;
use crate::objects::Objects;
use crate::store::{Compare, Txn};
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;
use xebec_api::{GroupVersionKind, Status, codec};
use xebec_apiserver_core::service::PortBitmap;

/// Key of the RangeAllocation, behind the store's prefix.
const KEY: &str = "ranges/servicenodeports";

/// The claims as one write found them and will leave them.
pub(super) struct PortMap {
    /// What is claimed once the write is committed.
    pub(super) claimed: PortBitmap,
    key: String,
    revision: i64,
    stored: Option<Value>,
    /// All node ports share one key. This process's writes are serialized, so only other processes can conflict.
    _turn: OwnedMutexGuard<()>,
}

impl PortMap {
    /// Reads the allocations; if there are none yet, or they are of another range, they are rebuilt from the Services.
    pub(super) async fn read(allocator: &Allocator, objects: &Objects) -> Result<Self, Status> {
        let turn = allocator.lock_node_ports().await;
        let key = objects.path(KEY);
        let range = &allocator.node_ports;
        let (found, _) = objects.store.get(&key).await?;
        let revision = found.as_ref().map_or(0, |kv| kv.mod_revision);
        let unreadable = |error: codec::Error| Status::internal_error(&format!("{key}: {error}"));
        let stored = found.map(|kv| codec::decode_any(&kv.value)).transpose().map_err(unreadable)?;

        let claimed = match stored.as_ref().and_then(|object| PortBitmap::from_range_allocation(range, object)) {
            Some(claimed) => claimed,
            None => {
                let mut claimed = PortBitmap::new(*range.start(), *range.end());
                objects.visit_stored("", "services", |service: &Value| claimed.add_held_ports(service)).await?;
                claimed
            }
        };
        Ok(Self { claimed, key, revision, stored, _turn: turn })
    }

    /// Adds the allocations to a transaction, on condition that they are unchanged.
    pub(super) fn join(&self, txn: &mut Txn) -> Result<(), Status> {
        let gvk = GroupVersionKind::new("", "v1", "RangeAllocation");
        let object = self.claimed.to_range_allocation(self.stored.as_ref());
        let encoded = codec::encode_envelope(&gvk, &object)
            .map_err(|error| Status::internal_error(&format!("{}: {error}", self.key)))?;

        txn.checks.push(Compare::Unchanged { key: self.key.clone(), mod_revision: self.revision });
        txn.puts.push((self.key.clone(), encoded.into()));
        Ok(())
    }
}
