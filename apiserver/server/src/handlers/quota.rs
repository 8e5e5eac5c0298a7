//! The ResourceQuotas that a write is charged to, in the write's own transaction.

use super::{Call, admit};
use crate::store::{Check, Txn};
use bytes::Bytes;
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;
use xebec_api::{Status, meta};
use xebec_apiserver_core::admission::quota;
use xebec_planted::{PlantedBug, is_planted};

/// A quota as the write leaves it.
struct Charged {
    key: String,
    revision: i64,
    value: Bytes,
}

/// What a write is charged. Most namespaces have no quotas, and then this is nothing.
#[derive(Default)]
pub struct Charges {
    quotas: Vec<Charged>,
    /// Writes of one process that are charged to the same quotas take turns; only other processes can be in the way.
    _turn: Option<OwnedMutexGuard<()>>,
}

impl Charges {
    /// Charges what `object` uses beyond `old`.
    pub async fn of(call: &Call, object: &Value, old: Option<&Value>) -> Result<Self, Status> {
        let request = admit::request(call, admit::operation(old), meta::name(object), old);
        if !quota::is_charged(&request) {
            return Ok(Self::default());
        }
        let (objects, namespace) = (&call.app.objects, call.info.namespace.as_str());
        let mut known = objects.all_cached("", "resourcequotas", namespace).await?;
        // The others need not be read, nor waited for.
        known.retain(|quota| quota::may_limit(quota, &call.served.descriptor.resource));
        let Some(served) = objects.registry.preferred("", "resourcequotas").filter(|_| !known.is_empty()) else {
            return Ok(Self::default());
        };
        let turn = call.app.quota_turn(namespace).await;
        let (mut found, mut revisions) = (Vec::new(), Vec::new());
        for name in known.iter().map(meta::name) {
            if let Some(stored) = objects.get(served, namespace, name).await? {
                revisions.push((name.to_owned(), stored.key, stored.revision));
                found.push(stored.object);
            }
        }
        let mut quotas = Vec::new();
        for charged in quota::charge(&request, object, &found)? {
            let of_it = |(name, ..): &&(String, String, i64)| name == meta::name(&charged);
            let Some((_, key, revision)) = revisions.iter().find(of_it) else { continue };
            quotas.push(Charged { key: key.clone(), revision: *revision, value: served.encode(&charged)? });
        }
        let turn = Some(turn).filter(|_| !quotas.is_empty());
        Ok(Self { quotas, _turn: turn })
    }

    /// Adds the charges to the transaction of the object, which has to come first.
    pub fn join(&self, txn: &mut Txn) {
        for quota in &self.quotas {
            if !is_planted(PlantedBug::ShareQuota) {
                txn.checks.push(Check::Unchanged { key: quota.key.clone(), mod_revision: quota.revision });
            }
            txn.puts.push((quota.key.clone(), quota.value.clone()));
        }
    }
}
