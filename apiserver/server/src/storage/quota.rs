//! The ResourceQuotas that a write is charged to, in the write's own transaction.

use crate::request::ResourceRequest;
use crate::store::{Compare, Txn};
use bytes::Bytes;
use serde_json::Value;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};
use xebec_api::{Accounting, Status, meta};
use xebec_apiserver_core::admission::{Attributes, quota};
use xebec_failpoints::{Failpoint, is_enabled};

/// Locks that namespaces share for writes that are charged to a quota.
const QUOTA_LOCKS: usize = 64;

/// The turns of this server's writes at quotas.
pub(super) struct QuotaLocks([Arc<Mutex<()>>; QUOTA_LOCKS]);

impl Default for QuotaLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Arc::default()))
    }
}

impl QuotaLocks {
    /// Serializes this server's writes that are charged to a namespace's quotas. Taken before the node ports' lock.
    async fn lock(&self, namespace: &str) -> OwnedMutexGuard<()> {
        let mut hasher = DefaultHasher::new();
        namespace.hash(&mut hasher);
        let index = hasher.finish() as usize % QUOTA_LOCKS;
        Arc::clone(&self.0[index]).lock_owned().await
    }
}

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
    /// Charges what `object` uses beyond the stored object.
    pub(super) async fn of(
        locks: &QuotaLocks,
        request: &ResourceRequest,
        attributes: &Attributes<'_>,
        object: &Value,
    ) -> Result<Self, Status> {
        let admitted = &attributes.request;
        let is_charged = quota::is_charged(admitted) || quota::changes_scope(admitted, object);
        if !is_charged || !request.has_configured_admission(admitted) {
            return Ok(Self::default());
        }

        let objects = &request.objects;
        let namespace = request.info.namespace.as_str();
        let served = objects.registry.preferred("", "resourcequotas").expect("quotas are built in");
        request.freshness.cache(objects, served).await?;
        let mut known = objects.all_cached("", "resourcequotas", namespace).await?;
        // The others need not be read, nor waited for.
        known.retain(|quota| quota::may_limit(quota, &request.served.descriptor.resource));
        if known.is_empty() {
            return Ok(Self::default());
        }

        // Boxed, so that the futures of writes without a quota stay small.
        let accounting = Box::pin(accounting(request, object)).await?;
        let turn = locks.lock(namespace).await;
        let mut found = Vec::new();
        let mut revisions = Vec::new();
        for name in known.iter().map(meta::name) {
            if let Some(stored) = objects.get(served, namespace, name).await? {
                revisions.push((name.to_owned(), stored.key, stored.revision));
                found.push(stored.object);
            }
        }

        let mut quotas = Vec::new();
        for charged in quota::charged_quotas(&accounting, admitted, object, &found)? {
            let of_it = |(name, ..): &&(String, String, i64)| name == meta::name(&charged);
            let Some((_, key, revision)) = revisions.iter().find(of_it) else { continue };
            quotas.push(Charged { key: key.clone(), revision: *revision, value: served.encode(&charged)? });
        }

        let turn = (!quotas.is_empty()).then_some(turn);
        Ok(Self { quotas, _turn: turn })
    }

    /// Adds the charges to the transaction of the object, which has to come first.
    pub fn join(&self, txn: &mut Txn) {
        for quota in &self.quotas {
            if !is_enabled(Failpoint::ShareQuota) {
                txn.checks.push(Compare::Unchanged { key: quota.key.clone(), mod_revision: quota.revision });
            }
            txn.puts.push((quota.key.clone(), quota.value.clone()));
        }
    }
}

/// How `object` is charged. A ResourceClaim's usage depends on the classes, and on the pod that it is made for.
async fn accounting(request: &ResourceRequest, object: &Value) -> Result<Accounting, Status> {
    const GROUP: &str = "resource.k8s.io";
    let objects = &request.objects;
    let namespace = request.info.namespace.as_str();
    if !objects.registry.features().is_on("DRAExtendedResource") {
        return Ok(Accounting::default());
    }
    if !request.served.descriptor.is(GROUP, "ResourceClaim") {
        return Ok(Accounting::with_devices(&[], &[], &[], request.ctx.now));
    }

    request.freshness.cache(objects, objects.served(GROUP, "deviceclasses")?).await?;
    let classes = objects.all_cached(GROUP, "deviceclasses", "").await?;

    let mut pod = None;
    if let Some((name, _)) = Accounting::pod_of(object) {
        pod = objects.get(objects.served("", "pods")?, namespace, name).await?.map(|stored| stored.object);
    }

    // A stock scheduler names the claim in the pod's status only after it has created it.
    if let Some(pod) = &mut pod
        && request.ctx.user.name == "system:kube-scheduler"
    {
        meta::set(pod, &["status", "extendedResourceClaimStatus", "resourceClaimName"], meta::name(object).into());
    }
    Ok(Accounting::with_devices(&classes, pod.as_slice(), std::slice::from_ref(object), request.ctx.now))
}
