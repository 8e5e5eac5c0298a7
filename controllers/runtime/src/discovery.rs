use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResourceList;
use kube::{Client, ResourceExt, core::PartialObjectMeta};
use parking_lot::Mutex;
use tokio::time::Instant;
use xebec_client::{error_text::server_message, failure};
use xebec_controllers_core::{Resource, namespace::Remaining};

use crate::{
    group_versions::{self, GroupVersion},
    pages::{self, Part},
};

/// Age at which discovery is refreshed.
const FRESH: Duration = Duration::from_secs(30);
/// The same for a result in which some groups failed.
const FRESH_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// Time for one group version's discovery, so that a hanging aggregated server delays the others only this long.
const GROUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Kinds that are listed concurrently. The API server needs one read of the store for all lists that wait together.
const LISTS_AT_ONCE_MAX: usize = 20;

/// A kind the API server serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DiscoveredResource {
    pub(crate) resource: Resource,
    pub(crate) verbs: Vec<String>,
}

impl DiscoveredResource {
    pub(crate) fn allows(&self, verbs: &[&str]) -> bool {
        verbs.iter().all(|verb| self.verbs.iter().any(|have| have == verb))
    }
}

/// The served resources, and the groups whose discovery failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiscoveredResources {
    pub(crate) kinds: Vec<DiscoveredResource>,
    pub(crate) failures: Vec<String>,
    /// The kinds of each group version; `kinds` has each resource in one version only.
    kinds_by_version: BTreeMap<String, BTreeSet<String>>,
}

impl DiscoveredResources {
    /// Whether the kind is served in exactly this version.
    pub(crate) fn serves(&self, api_version: &str, kind: &str) -> bool {
        self.kinds_by_version.get(api_version).is_some_and(|kinds| kinds.contains(kind))
    }

    /// The kind an owner reference names, in whatever version.
    pub(crate) fn find(&self, api_version: &str, kind: &str) -> Option<&Resource> {
        let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
        self.kinds
            .iter()
            .map(|served| &served.resource)
            .find(|resource| resource.group == group && resource.kind == kind)
    }
}

/// Remembers what the API server serves.
#[derive(Default)]
pub(crate) struct Discovery {
    last: Mutex<Option<(Instant, Arc<DiscoveredResources>)>>,
}

impl Discovery {
    /// What is served, at most [`FRESH`] old.
    pub(crate) async fn catalog(&self, client: &Client) -> Result<Arc<DiscoveredResources>, kube::Error> {
        if let Some((at, catalog)) = &*self.last.lock()
            && at.elapsed() < if catalog.failures.is_empty() { FRESH } else { FRESH_AFTER_FAILURE }
        {
            return Ok(Arc::clone(catalog));
        }
        self.refresh(client).await
    }

    /// What is served now. Other callers keep the cached discovery meanwhile.
    pub(crate) async fn refresh(&self, client: &Client) -> Result<Arc<DiscoveredResources>, kube::Error> {
        let catalog = Arc::new(discover(client).await?);
        *self.last.lock() = Some((Instant::now(), Arc::clone(&catalog)));
        Ok(catalog)
    }
}

async fn count_remaining(client: &Client, resource: &Resource, namespace: &str) -> Result<Remaining, kube::Error> {
    let mut remaining = Remaining { resource: resource.clone(), count: 0, deleting: 0, finalizers: BTreeMap::new() };
    let add = |object: PartialObjectMeta| {
        remaining.count += 1;
        remaining.deleting += usize::from(object.metadata.deletion_timestamp.is_some());
        for finalizer in object.finalizers() {
            *remaining.finalizers.entry(finalizer.clone()).or_default() += 1;
        }
    };

    pages::visit(client, &resource.path(Some(namespace), None, None), Part::Metadata, add).await?;
    Ok(remaining)
}

async fn is_listed(client: &Client, version: &str) -> Result<bool, kube::Error> {
    Ok(group_versions::list(client).await?.iter().any(|listed| listed.name == version))
}

async fn discover(client: &Client) -> Result<DiscoveredResources, kube::Error> {
    let mut catalog = DiscoveredResources::default();
    catalog.add("v1", client.list_core_api_resources("v1").await?);

    let requests =
        stream::iter(group_versions::list(client).await?).map(|GroupVersion { name, resources }| async move {
            let response = match resources {
                Some(resources) => Ok(Ok(resources)),
                None => tokio::time::timeout(GROUP_TIMEOUT, client.list_api_group_resources(&name)).await,
            };
            (name, response)
        });
    let responses: Vec<_> = requests.buffered(LISTS_AT_ONCE_MAX).collect().await;

    for (version, response) in responses {
        match response {
            Ok(Ok(list)) => catalog.add(&version, list),
            // Its last CRD was deleted meanwhile. A broken aggregated server stays listed.
            Ok(Err(error)) if failure::is_not_found(&error) && !is_listed(client, &version).await? => {}
            Ok(Err(error)) => catalog.failures.push(format!("{version}: {}", server_message(&error))),
            Err(_) => catalog.failures.push(format!("{version}: no response within {GROUP_TIMEOUT:?}")),
        }
    }
    Ok(catalog)
}

impl DiscoveredResources {
    /// A namespace's remaining objects by kind, and the kinds that could not be listed.
    pub(crate) async fn contents(
        &self,
        client: &Client,
        namespace: &str,
    ) -> Result<(Vec<Remaining>, Vec<String>), kube::Error> {
        let mut failures = self.failures.clone();
        let kinds: Vec<Resource> = self
            .kinds
            .iter()
            .filter(|served| served.resource.namespaced && served.allows(&["list", "delete"]))
            .map(|served| served.resource.clone())
            .collect();

        let found: Vec<_> = stream::iter(kinds)
            .map(|resource| async move {
                let listed = count_remaining(client, &resource, namespace).await;
                (resource, listed)
            })
            .buffered(LISTS_AT_ONCE_MAX)
            .collect()
            .await;

        let mut remaining = Vec::new();
        for (resource, listed) in found {
            match listed {
                Ok(left) if left.count == 0 => {}
                Ok(left) => remaining.push(left),
                // The resource was removed after discovery.
                Err(error) if matches!(failure::status(&error), Some((404 | 405, _))) => {}
                // Nothing else may be deleted while it is unknown whether pods are left.
                Err(error) if resource == Resource::of::<Pod>() => return Err(error),
                Err(error) => failures.push(format!("{resource}: {}", server_message(&error))),
            }
        }
        Ok((remaining, failures))
    }

    /// The resources that matter while a namespace has pods: the pods, and the Jobs that may hold them.
    pub(crate) fn pods_and_jobs(&self) -> Self {
        let wanted = [Resource::of::<Pod>(), Resource::of::<Job>()];
        let kinds = self.kinds.iter().filter(|kind| wanted.contains(&kind.resource)).cloned().collect();
        Self { kinds, failures: self.failures.clone(), ..Self::default() }
    }

    /// The kinds that an `earlier` discovery did not have, and the groups that may hide more.
    pub(crate) fn added_since(&self, earlier: &Self) -> Self {
        let kinds = self.kinds.iter().filter(|kind| !earlier.kinds.contains(kind)).cloned().collect();
        Self { kinds, failures: self.failures.clone(), ..Self::default() }
    }

    /// Adds the resources of a version that no earlier one has.
    fn add(&mut self, group_version: &str, list: APIResourceList) {
        let kinds = list.resources.iter().map(|found| found.kind.clone()).collect();
        self.kinds_by_version.insert(group_version.to_owned(), kinds);

        let (group, version) = group_version.rsplit_once('/').unwrap_or(("", group_version));
        let known: BTreeSet<String> = self
            .kinds
            .iter()
            .map(|kind| &kind.resource)
            .filter(|r| r.group == group)
            .map(|r| r.plural.to_string())
            .collect();

        // Subresources have a slash in their name.
        for found in
            list.resources.into_iter().filter(|found| !found.name.contains('/') && !known.contains(&found.name))
        {
            self.kinds.push(DiscoveredResource {
                resource: Resource {
                    group: Cow::Owned(group.to_owned()),
                    version: Cow::Owned(version.to_owned()),
                    plural: Cow::Owned(found.name),
                    kind: Cow::Owned(found.kind),
                    namespaced: found.namespaced,
                },
                verbs: found.verbs,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_resource_is_followed_in_the_first_version_that_has_it() {
        let list = |names: &[&str]| -> APIResourceList {
            let resource =
                |name: &&str| json!({"name": name, "singularName": "", "namespaced": true, "kind": "K", "verbs": []});
            let resources: Vec<_> = names.iter().map(resource).collect();
            serde_json::from_value(json!({"groupVersion": "e.com/v1", "resources": resources})).expect("a list")
        };
        let mut catalog = DiscoveredResources::default();
        catalog.add("e.com/v1", list(&["widgets", "widgets/status"]));
        catalog.add("e.com/v1beta1", list(&["widgets", "gadgets"]));
        let found: Vec<_> =
            catalog.kinds.iter().map(|kind| format!("{}/{}", kind.resource.version, kind.resource.plural)).collect();
        assert_eq!(found, ["v1/widgets", "v1beta1/gadgets"]);

        for (version, kind, is_served) in
            [("e.com/v1", "K", true), ("e.com/v1beta1", "K", true), ("e.com/v2", "K", false), ("e.com/v1", "L", false)]
        {
            assert_eq!(catalog.serves(version, kind), is_served, "{version} {kind}");
        }
    }
}
