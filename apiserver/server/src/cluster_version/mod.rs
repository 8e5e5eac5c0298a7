//! The cluster's Kubernetes version: one value in the store, which every API server follows without a restart (ADR 122).
//!
//! A new store gets the value [first]; data without it is at 1.35. A server reads it before it serves its first
//! object, and again with each renewal of its lease. For those few seconds masters may differ, which is safe: all releases store the
//! same versions, and a write keeps the fields that its stored object uses. A server that starts on a value which this binary
//! does not serve fails every request for an object: serving an older release would drop fields, and serving a later one would raise the
//! cluster unasked. One that runs already keeps its version.

mod deprecated_use;
mod first;
mod flags;
mod imported_objects;
mod rehearsal;

pub use deprecated_use::DeprecatedUse;
pub use flags::VersionFlags;
pub use imported_objects::convert_for;
pub use rehearsal::rehearse;

use crate::bootstrapped::Bootstrapped;
use crate::objects::Objects;
use crate::store::{Compare, Outcome, Txn};
use std::sync::Arc;
use xebec_api::{Release, Status};

/// Below the store's prefix. The value is text, such as `1.37`.
const KEY: &str = "clusterversion";

/// The version in the store.
#[derive(Clone, Copy)]
pub struct StoredVersion {
    pub release: Release,
    /// 0 if there is none.
    mod_revision: i64,
}

/// Reads and changes the version. What is served is kept in the registry.
pub struct ClusterVersion {
    /// The feature gates, and the version if it is not the cluster's.
    pub flags: VersionFlags,
    objects: Arc<Objects>,
    bootstrapped: Bootstrapped,
}

impl ClusterVersion {
    pub fn new(flags: VersionFlags, objects: Arc<Objects>, bootstrapped: Bootstrapped) -> Self {
        Self { flags, objects, bootstrapped }
    }

    /// Reads the cluster's version, and serves it from now on. It precedes a server's first write of an object.
    pub async fn refresh(&self) -> Result<(), Status> {
        if self.flags.emulated_version.is_none() {
            self.read().await?;
        } else if !self.bootstrapped.is_set() {
            first::get_or_record(self, &self.objects.path(KEY)).await?;
        }
        Ok(())
    }

    /// Reads the version in the store, and serves it unless one is emulated.
    pub async fn read(&self) -> Result<StoredVersion, Status> {
        let (found, revision) = first::get_or_record(self, &self.objects.path(KEY)).await?;
        let stored = found.as_ref().map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
        let release =
            Release::of_cluster(stored.as_deref()).map_err(|error| Status::service_unavailable(error.to_string()))?;

        self.adopt(release, revision);
        Ok(StoredVersion { release, mod_revision: found.map_or(0, |kv| kv.mod_revision) })
    }

    /// Stores `release` and serves it; 409 unless the store still has `stored`.
    pub async fn replace(&self, stored: StoredVersion, release: Release) -> Result<(), Status> {
        let key = self.objects.path(KEY);
        let txn = Txn {
            checks: vec![Compare::Unchanged { key: key.clone(), mod_revision: stored.mod_revision }],
            puts: vec![(key, release.to_string().into())],
            ..Txn::default()
        };

        match self.objects.store.commit(&txn).await? {
            Outcome::Committed(revision) => {
                self.adopt(release, revision);
                Ok(())
            }
            Outcome::Failed(_) => {
                Err(Status::failure(409, "Conflict", "the cluster's version has just changed; try again"))
            }
        }
    }

    fn adopt(&self, release: Release, revision: i64) {
        // A store that has never been written to is at revision 1.
        if self.objects.registry.set_release(release, revision.max(1)) {
            self.announce();
        }
    }

    /// Logs the version that is served.
    pub fn announce(&self) {
        let features = self.objects.registry.features();
        tracing::info!(version = %features.release, "serving this Kubernetes version");
        for gate in features.waiting() {
            tracing::warn!(gate, "a feature gate is set to true, but takes effect only in a later Kubernetes version");
        }
    }
}
