//! What `/apis` lists. In the aggregated form (KEP-3352) that includes the resources, and saves a request for each group version.

use http::{Request, header};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIGroup, APIResource, APIResourceList};
use kube::{
    Client,
    core::discovery::v2::{ACCEPT_AGGREGATED_DISCOVERY_V2, APIGroupDiscovery, APIVersionDiscovery},
};
use serde::Deserialize;

pub(crate) struct GroupVersion {
    /// Such as `apps/v1`.
    pub(crate) name: String,
    /// `None` if they must be asked for: the server has only the legacy form, or an aggregated server has not told it.
    pub(crate) resources: Option<APIResourceList>,
}

/// Either form of the response.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Groups {
    groups: Vec<APIGroup>,
    items: Vec<APIGroupDiscovery>,
}

/// All versions, each group's preferred one first. Not every resource exists in that one: each CRD has versions of its own.
pub(crate) async fn list(client: &Client) -> Result<Vec<GroupVersion>, kube::Error> {
    let request = Request::get("/apis").header(header::ACCEPT, ACCEPT_AGGREGATED_DISCOVERY_V2).body(Vec::new());
    client.request(request.map_err(kube::Error::HttpError)?).await.map(versions_of)
}

fn versions_of(response: Groups) -> Vec<GroupVersion> {
    let mut versions = Vec::new();
    for group in response.groups {
        let preferred = group.preferred_version.as_ref();
        let others = group.versions.iter().filter(|version| Some(*version) != preferred);
        for version in preferred.into_iter().chain(others) {
            versions.push(GroupVersion { name: version.group_version.clone(), resources: None });
        }
    }

    for group in response.items {
        let group_name = group.metadata.and_then(|metadata| metadata.name).unwrap_or_default();
        for version in group.versions {
            let name = format!("{group_name}/{}", version.version.as_deref().unwrap_or_default());
            versions.push(GroupVersion { name, resources: current_resources(version) });
        }
    }
    versions
}

fn current_resources(version: APIVersionDiscovery) -> Option<APIResourceList> {
    if version.freshness.as_deref() != Some("Current") {
        return None;
    }

    // An entry without a kind only holds subresources.
    let resources = version.resources.into_iter().filter_map(|found| {
        Some(APIResource {
            name: found.resource?,
            kind: found.response_kind?.kind.filter(|kind| !kind.is_empty())?,
            namespaced: found.scope.as_deref() == Some("Namespaced"),
            verbs: found.verbs,
            ..APIResource::default()
        })
    });
    Some(APIResourceList { resources: resources.collect(), ..APIResourceList::default() })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_resources_of_a_stale_version_are_not_believed() {
        let widgets = json!({"resource": "widgets", "responseKind": {"kind": "Widget"}, "scope": "Namespaced", "verbs": ["list"]});
        let version =
            |name: &str, freshness: &str| json!({"version": name, "freshness": freshness, "resources": [widgets]});
        let group =
            json!({"metadata": {"name": "e.com"}, "versions": [version("v2", "Current"), version("v1", "Stale")]});

        let versions = versions_of(from_value(json!({"items": [group]})).unwrap());

        let current = &versions[0].resources.as_ref().unwrap().resources[0];
        assert_eq!(
            (versions[0].name.as_str(), current.kind.as_str(), current.namespaced),
            ("e.com/v2", "Widget", true)
        );
        assert_eq!((versions[1].name.as_str(), &versions[1].resources), ("e.com/v1", &None));
    }
}
