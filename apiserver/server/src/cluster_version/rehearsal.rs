//! Judges the stored objects by the rules of another release, a part in each request.

use crate::crd_registry::CrdRegistry;
use crate::objects::{Objects, decode_stored};
use crate::registry::ServedResource;
use crate::store::{Kv, StoreError};
use serde_json::Value;
use std::cmp::Reverse;
use std::sync::Arc;
use xebec_api::{Features, Status, meta};
use xebec_apiserver_core::cluster_version::rehearse_object;

/// A request ends after the page that reaches this many objects or bytes, well within its deadline.
const OBJECTS_PER_REQUEST: usize = 2000;
const BYTES_PER_REQUEST: usize = 32 << 20;

/// What one request has found.
#[derive(Default)]
pub struct Part {
    pub findings: Vec<String>,
    pub checked: usize,
    /// The key at which the next request starts; `None` after the last object.
    pub next: Option<String>,
}

/// Judges the objects from the key `start` on. An unreadable one is only a finding, since it takes 1.37 to delete it.
pub async fn rehearse(objects: &Objects, from: Features, to: Features, start: &str) -> Result<Part, Status> {
    let crds = objects.current_crd_registry().await;
    let stored = objects.registry.all().filter(|served| served.is_stored() && served.descriptor.gvk == served.storage);
    let mut resources: Vec<_> = stored.chain(crds.all()).map(|served| (objects.prefix_of(served), served)).collect();
    resources.retain(|(_, served)| !served.descriptor.is("", "Event"));
    resources.sort_by_cached_key(|(prefix, served)| (prefix.clone(), Reverse(served.descriptor.gvk == served.storage)));
    resources.dedup_by(|later, first| later.0 == first.0);

    let mut part = Part::default();
    let mut bytes = 0;
    for (prefix, served) in resources {
        let mut next =
            if start.starts_with(&prefix) { Some(start.to_owned()) } else { (*start < *prefix).then_some(prefix) };

        while let Some(key) = next {
            if part.checked >= OBJECTS_PER_REQUEST || bytes >= BYTES_PER_REQUEST {
                return Ok(Part { next: Some(key), ..part });
            }

            let page;
            (page, next) = match objects.undecoded_page(served, &key).await {
                Err(StoreError::Encryption(error)) => {
                    part.findings.push(format!("not all {} are checked: {error}", served.descriptor.resource));
                    break;
                }
                page => page?,
            };
            for kv in page {
                match read(objects, &crds, served, &kv).await {
                    Ok((version, object)) => {
                        part.findings.extend(rehearse_object(&version.descriptor, &object, from, to))
                    }
                    Err(status) => {
                        part.findings.push(format!("{}: {}", String::from_utf8_lossy(&kv.key), status.message))
                    }
                }
                part.checked += 1;
                bytes += kv.value.len();
                tokio::task::yield_now().await;
            }
        }
    }
    Ok(part)
}

/// An object, and the version of its resource that it is judged in.
///
/// One with a conversion webhook stays in the version in which it is stored. A webhook that is slow or down would use up the
/// request's deadline, and so keep the cluster's version from changing.
async fn read<'a>(
    objects: &Objects,
    crds: &'a CrdRegistry,
    served: &'a ServedResource,
    kv: &Kv,
) -> Result<(&'a ServedResource, Value), Status> {
    if served.conversion_webhook().is_none() {
        let stored = objects.decode(served, String::from_utf8_lossy(&kv.key).into_owned(), kv).await?;
        return Ok((served, stored.object));
    }

    let (object, _) = decode_stored(served, &kv.value)?;
    let stored_in = meta::api_version(&object).rsplit('/').next().unwrap_or_default();
    let version = crds.version(&served.descriptor.resource.to_string(), stored_in);
    Ok((version.map_or(served, Arc::as_ref), object))
}
