//! The first version of a store.
//!
//! Every API server creates namespaces at its first start, and never deletes `default`. So a store without a namespace is a new
//! cluster's, and a server records its version there before it creates one. The transaction compares that there is still neither a
//! version nor a namespace: of several masters that start at once, one decides, and a server of an earlier release that was faster
//! leaves the cluster at 1.35. After a crash there is either a version or still a new store.
//!
//! Data without a version gets none, wherever it came from, unless `--imported-kubernetes-version` names it.

use super::ClusterVersion;
use crate::store::{Compare, Kv, Outcome, Txn, prefix_end};
use xebec_api::Status;

/// The value at `key` and the store's revision, after the first version has been recorded if that is due.
pub async fn get_or_record(version: &ClusterVersion, key: &str) -> Result<(Option<Kv>, i64), Status> {
    let store = &version.objects.store;
    let (found, revision) = store.get(key).await?;
    if found.is_some() || version.bootstrapped.is_set() {
        return Ok((found, revision));
    }

    record(version, key).await?;
    // Also if this server has recorded nothing: the namespaces that it saw may have followed another server's value.
    Ok(store.get(key).await?)
}

async fn record(version: &ClusterVersion, key: &str) -> Result<(), Status> {
    let objects = &version.objects;
    let mut checks = vec![Compare::Unchanged { key: key.to_owned(), mod_revision: 0 }];

    let release = match version.flags.imported() {
        Some(release) => release,
        None => {
            // Read first: a full store refuses the transaction even if its compare fails, and its servers must still start.
            let prefix = objects.prefix_of(objects.served("", "namespaces")?);
            let namespaces = objects.store.list(prefix.as_bytes(), &prefix_end(prefix.as_bytes()), 1, 0).await?;
            if !namespaces.kvs.is_empty() {
                return Ok(());
            }

            checks.push(Compare::Quiet { prefix, revision: 0 });
            version.flags.initial()
        }
    };

    let txn = Txn { checks, puts: vec![(key.to_owned(), release.to_string().into())], ..Txn::default() };
    if let Outcome::Committed(_) = objects.store.commit(&txn).await? {
        tracing::info!(version = %release, "recorded the cluster's first Kubernetes version");
    }
    Ok(())
}
