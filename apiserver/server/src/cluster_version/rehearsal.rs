//! Judges the stored objects by the rules of another release, a part in each request.

use crate::app::App;
use std::cmp::Reverse;
use xebec_api::Status;
use xebec_api::internal::Features;
use xebec_apiserver_core::internal::rehearse_object;

/// A request ends after the page that reaches this many objects, well within its deadline.
const OBJECTS_PER_REQUEST: usize = 2000;

/// What one request has found.
#[derive(Default)]
pub struct Part {
    pub findings: Vec<String>,
    pub checked: usize,
    /// The key at which the next request starts; `None` after the last object.
    pub next: Option<String>,
}

/// Judges the objects from the key `start` on. A custom resource is judged in its storage version, if that is served.
pub async fn rehearse(app: &App, from: Features, to: Features, start: &str) -> Result<Part, Status> {
    let objects = &app.objects;
    let crds = objects.current_crd_registry().await;
    let stored = objects.registry.all().filter(|served| served.is_stored() && served.descriptor.gvk == served.storage);
    let mut resources: Vec<_> = stored.chain(crds.all()).map(|served| (objects.prefix_of(served), served)).collect();
    resources.retain(|(_, served)| !served.descriptor.is("", "Event"));
    resources.sort_by_cached_key(|(prefix, served)| (prefix.clone(), Reverse(served.descriptor.gvk == served.storage)));
    resources.dedup_by(|later, first| later.0 == first.0);

    let mut part = Part::default();
    for (prefix, served) in resources {
        let mut next =
            if start.starts_with(&prefix) { Some(start.to_owned()) } else { (*start < *prefix).then_some(prefix) };

        while let Some(key) = next {
            if part.checked >= OBJECTS_PER_REQUEST {
                return Ok(Part { next: Some(key), ..part });
            }

            let page;
            (page, next) = match objects.page(served, &key).await {
                // A conversion webhook that is down must not stop the change of the version.
                Err(status) if served.conversion_webhook().is_some() => {
                    let kind = &served.descriptor.gvk.kind;
                    part.findings.push(format!("{kind} objects were not checked: {}", status.message));
                    break;
                }
                result => result?,
            };
            for stored in page {
                part.findings.extend(rehearse_object(&served.descriptor, &stored.object, from, to));
                part.checked += 1;
                tokio::task::yield_now().await;
            }
        }
    }
    Ok(part)
}
