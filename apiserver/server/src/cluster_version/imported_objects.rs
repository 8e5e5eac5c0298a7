//! Objects that a later kube-apiserver has stored, in an API version that an earlier Kubernetes version lacks.
//!
//! This binary reads them by their envelope at any version. But the version is lowered in order to return to an earlier package,
//! which cannot, so they are first written again in the storage version. Their content stays.

use crate::app::App;
use crate::objects::Stored;
use crate::registry::ServedResource;
use crate::store::{Compare, Txn};
use xebec_api::Status;
use xebec_api::internal::{Release, all_resources};
use xebec_apiserver_core::internal::to_storage_version;

/// Converts the objects of each resource that has an API version which `target` lacks.
pub async fn convert_for(app: &App, target: Release) -> Result<(), Status> {
    let objects = &app.objects;
    for (resource, lifecycle) in all_resources() {
        if lifecycle.since <= target {
            continue;
        }

        let served = objects.served(resource.group, resource.plural)?;
        let mut next = served.is_stored().then(|| objects.prefix_of(served));
        while let Some(start) = next {
            let page;
            (page, next) = objects.page(served, &start).await?;
            for stored in page {
                convert(app, served, stored).await?;
            }
        }
    }
    Ok(())
}

async fn convert(app: &App, served: &ServedResource, stored: Stored) -> Result<(), Status> {
    let converted = to_storage_version(&stored.bytes, &served.storage);
    let Some(value) = converted.map_err(|error| Status::internal_error(&error.to_string()))? else { return Ok(()) };

    // If the compare fails, another write has converted or deleted the object.
    let checks = vec![Compare::Unchanged { key: stored.key.clone(), mod_revision: stored.revision }];
    app.objects.store.commit(&Txn { checks, puts: vec![(stored.key, value.into())], ..Txn::default() }).await?;
    Ok(())
}
