//! This server's [ledger](xebec_apiserver_core::space) of the namespaces' bytes, which every write passes.

use crate::request::ResourceRequest;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use std::borrow::Cow;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use xebec_api::{Status, meta};
use xebec_apiserver_core::SYSTEM_MASTERS;
use xebec_apiserver_core::space::{Ledger, Write, charged_namespace};

/// How long a step of a deletion waits for space. The ledger forgets a namespace's writes sooner, and a request may take longer.
const DELETION_WAIT_MAX: Duration = Duration::from_secs(30);
const DELETION_RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub struct Space {
    ledger: Mutex<Ledger>,
    measurement_needed: Notify,
}

/// A write that may be committed, for [`Space::record`].
pub(super) struct Admitted {
    /// `None` for that of the request.
    other_namespace: Option<String>,
    write: Write,
}

/// Whether a deletion may depend on this update. A kubelet reports a pod's end before it removes it.
pub(super) fn is_deletion_step(old: &Value, new: &Value, is_pod_status: bool) -> bool {
    let removes_finalizer = || meta::finalizers(new).len() < meta::finalizers(old).len();
    meta::deletion_timestamp(old).is_some() && (is_pod_status || removes_finalizer())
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

    /// Decides on a write by its object's stored forms, which are empty where there is none.
    pub(super) async fn admit(
        &self,
        request: &ResourceRequest,
        old: &[u8],
        new: &[u8],
        is_deletion_step: bool,
    ) -> Result<Admitted, Status> {
        let write = Write { is_deletion_step, ..Write::between(namespace(request), old, new) };
        match charged_namespace(namespace(request), if new.is_empty() { old } else { new }) {
            Cow::Borrowed(_) => {
                self.admit_own(request, write).await.map(|()| Admitted { other_namespace: None, write })
            }
            Cow::Owned(of_policy) => {
                self.ledger().admit_resolved_policy(&of_policy, write)?;
                Ok(Admitted { other_namespace: Some(of_policy), write })
            }
        }
    }

    /// A step of a deletion waits where another write is refused. An administrator is never refused: the repair, or a migration of
    /// the objects, may need writes.
    async fn admit_own(&self, request: &ResourceRequest, write: Write) -> Result<(), Status> {
        let mut first_refusal = None;
        loop {
            let Err(refusal) = self.ledger().admit(namespace(request), write) else { return Ok(()) };

            let waited = first_refusal.get_or_insert_with(Instant::now).elapsed();
            if !write.is_deletion_step || waited >= DELETION_WAIT_MAX {
                return if request.ctx.user.in_group(SYSTEM_MASTERS) { Ok(()) } else { Err(refusal) };
            }
            sleep(DELETION_RETRY_INTERVAL).await;
        }
    }

    pub(super) fn record(&self, request: &ResourceRequest, admitted: &Admitted) {
        let mut ledger = self.ledger();
        ledger.record(admitted.other_namespace.as_deref().unwrap_or(namespace(request)), admitted.write);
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
    fn only_what_a_deletion_waits_for_is_a_step_of_it() {
        let time = "2026-01-01T00:00:00Z";
        let object = |finalizers: &[&str]| json!({"metadata": {"deletionTimestamp": time, "finalizers": finalizers}});
        let old = object(&["a", "b"]);

        assert!(is_deletion_step(&old, &old, true));
        assert!(is_deletion_step(&old, &object(&["a"]), false));
        assert!(!is_deletion_step(&old, &old, false));
        assert!(!is_deletion_step(&json!({}), &json!({}), true));
    }
}
