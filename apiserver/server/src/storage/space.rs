//! This server's [ledger](xebec_apiserver_core::space) of the namespaces' bytes, which every write passes.

use crate::request::ResourceRequest;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::sync::Notify;
use xebec_api::{Status, meta};
use xebec_apiserver_core::SYSTEM_MASTERS;
use xebec_apiserver_core::space::{Ledger, Write};

pub struct Space {
    ledger: Mutex<Ledger>,
    measurement_needed: Notify,
}

/// A write of one object, by its stored sizes. There are 0 bytes where there is no object.
pub(super) fn write(old_bytes: usize, new_bytes: usize) -> Write {
    Write { old_bytes: old_bytes as u64, new_bytes: new_bytes as u64 }
}

/// Whether a deletion may depend on this update, which is then never refused. A kubelet reports a pod's end before it removes it.
pub(super) fn is_part_of_deletion(old: &Value, new: &Value, sizes: Write, is_pod_status: bool) -> bool {
    let removes_finalizer = || meta::finalizers(new).len() < meta::finalizers(old).len();
    meta::deletion_timestamp(old).is_some()
        && (sizes.new_bytes <= sizes.old_bytes || is_pod_status || removes_finalizer())
}

impl Space {
    pub(super) fn new() -> Self {
        let memory_bytes = xebec_machine::memory::limit_bytes().inspect_err(
            |error| tracing::warn!(%error, "failed to read the memory limit; it does not bound the objects"),
        );
        Self { ledger: Mutex::new(Ledger::new(memory_bytes.ok())), measurement_needed: Notify::new() }
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Returns when so much was written that the store should be measured.
    pub async fn measurement_needed(&self) {
        self.measurement_needed.notified().await;
    }

    /// An administrator is never refused: the repair, or a migration of the objects, may need writes.
    pub(super) fn admit(&self, request: &ResourceRequest, write: Write) -> Result<(), Status> {
        if request.ctx.user.in_group(SYSTEM_MASTERS) {
            return Ok(());
        }
        self.ledger().admit(namespace(request), write)
    }

    pub(super) fn record(&self, request: &ResourceRequest, write: Write) {
        let mut ledger = self.ledger();
        ledger.record(namespace(request), write);
        if ledger.needs_measurement() {
            self.measurement_needed.notify_one();
        }
    }
}

/// A request for a Namespace has that one's name as its namespace.
fn namespace(request: &ResourceRequest) -> &str {
    if request.served.descriptor.namespaced { &request.info.namespace } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_terminating_object_grows_unchecked_only_for_its_deletion() {
        let time = "2026-01-01T00:00:00Z";
        let object = |finalizers: &[&str]| json!({"metadata": {"deletionTimestamp": time, "finalizers": finalizers}});
        let old = object(&["a", "b"]);
        let growth = write(1_000, 1_000_000);

        assert!(!is_part_of_deletion(&old, &old, growth, false));
        assert!(is_part_of_deletion(&old, &old, growth, true));
        assert!(is_part_of_deletion(&old, &object(&["a"]), growth, false));
        assert!(is_part_of_deletion(&old, &old, write(1_000_000, 1_000_000), false));
        assert!(!is_part_of_deletion(&json!({}), &json!({}), growth, true));
    }
}
