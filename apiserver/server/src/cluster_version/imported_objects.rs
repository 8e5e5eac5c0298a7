//! Objects that a later kube-apiserver has stored, in an API version that an earlier Kubernetes version lacks.
//!
//! This binary reads them by their envelope at any version. But the version is lowered in order to return to an earlier package,
//! which cannot, so they are first written again in the storage version. Their content stays.

use crate::objects::Objects;
use crate::registry::ServedResource;
use crate::store::{Compare, Kv, Txn, own_author};
use xebec_api::resource::releases::all_resources;
use xebec_api::{Release, Status};
use xebec_apiserver_core::conversion::stored_versions::to_storage_version;

/// Its beta versions have another shape, which Xebec 0.3 misreads.
const DEVICES_GROUP: &str = "resource.k8s.io";

/// Converts the objects of each resource that has an API version which `target` lacks.
pub async fn convert_for(objects: &Objects, target: Release) -> Result<(), Status> {
    for (resource, lifecycle) in all_resources() {
        if lifecycle.since <= target && resource.group != DEVICES_GROUP {
            continue;
        }

        let served = objects.served(resource.group, resource.plural)?;
        let mut next = served.is_stored().then(|| objects.prefix_of(served));
        while let Some(start) = next {
            let page;
            (page, next) = objects.undecoded_page(served, &start).await?;
            for stored in page {
                convert(objects, served, stored).await?;
            }
        }
    }
    Ok(())
}

async fn convert(objects: &Objects, served: &ServedResource, stored: Kv) -> Result<(), Status> {
    // The rehearsal names an object that cannot be read.
    let Ok(Some(value)) = to_storage_version(&stored.value, &served.storage) else { return Ok(()) };

    // If the compare fails, another write has converted or deleted the object.
    let key = String::from_utf8_lossy(&stored.key).into_owned();
    let checks = vec![Compare::Unchanged { key: key.clone(), mod_revision: stored.mod_revision }];
    let puts = vec![(key, value.into())];
    objects.store.commit(&Txn { checks, puts, author: Some(own_author("update", "")), ..Txn::default() }).await?;
    Ok(())
}
