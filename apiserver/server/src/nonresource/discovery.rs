//! Discovery: which groups, versions and resources there are, in the legacy and in the aggregated form (KEP-3352).

use crate::aggregation::{Aggregator, Backends};
use crate::api_resource::{ApiResource, Subresource};
use crate::http::{Reply, bytes_reply, negotiation_status};
use crate::metrics_api;
use crate::objects::Objects;
use crate::registry::ServedResource;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use xebec_api::resource::preference;
use xebec_api::{GroupVersion, GroupVersionKind, Status, codec, meta};
use xebec_apiserver_core::aggregation::registration::Priority;
use xebec_apiserver_core::request::{MediaType, negotiate_discovery};

/// Everything that was served when a client asked.
pub struct Discovery {
    /// Built-in and custom resources.
    local: Vec<Arc<ServedResource>>,
    /// The built-in metrics API, unless something has replaced it.
    metrics: Vec<ApiResource>,
    /// Aggregated servers; they replace local resources of their group versions.
    backends: Backends,
    /// Where clients reach this server.
    address: SocketAddr,
}

impl Discovery {
    /// What is served now.
    pub async fn now(objects: &Objects, aggregator: &Aggregator, address: SocketAddr) -> Result<Self, Status> {
        let crds = objects.current_crd_registry().await;

        // Where both are there, the built-in one is served.
        let own = |served: &&Arc<ServedResource>| {
            let api = &served.api;
            objects.registry.find(&api.group, &api.version, &api.plural).is_none()
        };
        let local = objects.registry.enabled().chain(crds.all().filter(own)).cloned().collect();

        // Before the metrics API, whose versions depend on them.
        let backends = aggregator.backends().await?;
        let metrics = metrics_api::served_resources(objects, aggregator, &crds);
        Ok(Self { local, metrics, address, backends })
    }

    /// `/api` and `/apis`.
    pub fn groups(&self, path: &str, headers: &HeaderMap) -> Result<Reply, Status> {
        let (media, aggregated) = negotiate(headers)?;
        if let Some(version) = aggregated {
            let list = self.aggregated_list(path == "/api", version);
            let content_type = format!("application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList");
            let mut reply = bytes_reply(StatusCode::OK, &content_type, list.to_string());
            reply.headers_mut().insert(http::header::VARY, http::HeaderValue::from_static("Accept"));
            return Ok(reply);
        }

        let list = if path == "/api" {
            json!({"kind": "APIVersions", "apiVersion": "v1", "versions": ["v1"],
                "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": self.address}]})
        } else {
            let groups: Vec<Value> = self
                .by_group()
                .into_iter()
                .filter(|(group, _)| !group.is_empty())
                .map(|(group, versions)| api_group(&group, &versions))
                .collect();
            json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
        };
        encoded(media, list)
    }

    /// `/api/v1`, `/apis/{group}` and `/apis/{group}/{version}`.
    pub fn resources_of(&self, path: &str, headers: &HeaderMap) -> Result<Reply, Status> {
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let value = match parts.as_slice() {
            ["api", version] => self.resource_list(&GroupVersion::new("", *version)),
            ["apis", group] => {
                self.by_group().iter().find(|(name, _)| name == group && !name.is_empty()).map(|(_, versions)| {
                    let mut value = api_group(group, versions);
                    value["kind"] = json!("APIGroup");
                    value["apiVersion"] = json!("v1");
                    value
                })
            }
            ["apis", group, version] if !group.is_empty() => self.resource_list(&GroupVersion::new(*group, *version)),
            _ => None,
        };

        encoded(
            negotiate(headers).map_or(MediaType::Json, |(media, _)| media),
            value.ok_or_else(Status::path_not_found)?,
        )
    }

    /// Paths for the root's list.
    pub fn paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for (group, versions) in self.by_group() {
            if group.is_empty() {
                continue;
            }
            paths.push(format!("/apis/{group}"));
            paths.extend(versions.iter().map(|version| format!("/apis/{group}/{version}")));
        }
        paths
    }

    /// Groups and their versions, both by priority; the first version is the preferred one.
    fn by_group(&self) -> Vec<(String, Vec<String>)> {
        let mut groups: BTreeMap<&str, BTreeMap<&str, Priority>> = BTreeMap::new();
        for ApiResource { group, version, .. } in self.resources() {
            groups.entry(group).or_default().entry(version).or_insert_with(|| Priority::local(group));
        }
        for backend in self.backends.values() {
            groups.entry(&backend.served.group).or_default().insert(&backend.served.version, backend.priority());
        }

        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by_key(|(_, versions)| Reverse(versions.values().map(|priority| priority.group).max()));

        let sorted = |versions: BTreeMap<&str, Priority>| {
            let mut versions: Vec<_> = versions.into_iter().collect();
            versions
                .sort_by(|(a, first), (b, second)| second.version.cmp(&first.version).then_with(|| preference(a, b)));
            versions.into_iter().map(|(version, _)| version.to_owned()).collect()
        };
        groups.into_iter().map(|(group, versions)| (group.to_owned(), sorted(versions))).collect()
    }

    fn resources(&self) -> impl Iterator<Item = &ApiResource> {
        self.local.iter().map(|served| &served.api).chain(&self.metrics)
    }

    fn of_version<'a>(&'a self, version: &'a GroupVersion) -> impl Iterator<Item = &'a ApiResource> {
        self.resources().filter(|api| api.group == version.group && api.version == version.version)
    }

    fn resource_list(&self, version: &GroupVersion) -> Option<Value> {
        let mut list = Vec::new();
        for api in self.of_version(version) {
            let mut entry = json!({"name": api.plural, "singularName": api.singular, "namespaced": api.namespaced,
                "kind": api.kind, "verbs": api.promised()});
            add_names(&mut entry, api);
            if let Some(served) = self.local.iter().find(|served| std::ptr::eq(&served.api, api) && served.is_stored())
            {
                entry["storageVersionHash"] = storage_version_hash(&served.storage).into();
            }
            list.push(entry);
            list.extend(api.subresources.iter().map(|part| part_entry(api, part)));
        }

        if list.is_empty() {
            return None;
        }
        Some(
            json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": version.to_string(), "resources": list}),
        )
    }

    fn aggregated_list(&self, core: bool, version: &str) -> Value {
        let groups: Vec<Value> = self
            .by_group()
            .into_iter()
            .filter(|(group, _)| group.is_empty() == core)
            .map(|(group, versions)| {
                let versions: Vec<Value> = versions
                    .iter()
                    .map(|version| self.aggregated_version(&GroupVersion::new(&*group, &**version)))
                    .collect();
                let mut metadata = json!({"creationTimestamp": null});
                if !group.is_empty() {
                    metadata["name"] = json!(group);
                }
                json!({"metadata": metadata, "versions": versions})
            })
            .collect();
        json!({"kind": "APIGroupDiscoveryList", "apiVersion": format!("apidiscovery.k8s.io/{version}"), "metadata": {}, "items": groups})
    }

    fn aggregated_version(&self, version: &GroupVersion) -> Value {
        if let Some(observed) = self.backends.get(&version.to_string()).map(|backend| backend.observed()) {
            let freshness = if observed.is_current { "Current" } else { "Stale" };
            return json!({"version": version.version, "resources": *observed.resources, "freshness": freshness});
        }

        // As upstream, a built-in kind of the version being listed has neither group nor version.
        let is_built_in = self
            .local
            .iter()
            .any(|served| served.descriptor.custom.is_none() && served.descriptor.gvk.group_version() == *version);
        let kind = |group: &str, of_version: &str, kind: &str| {
            if is_built_in && GroupVersion::new(group, of_version) == *version {
                json!({"group": "", "version": "", "kind": kind})
            } else {
                json!({"group": group, "version": of_version, "kind": kind})
            }
        };

        let list: Vec<Value> = self
            .of_version(version)
            .map(|api| {
                let mut entry = json!({"resource": api.plural, "responseKind": kind(&api.group, &api.version, &api.kind),
                    "scope": if api.namespaced { "Namespaced" } else { "Cluster" }, "singularResource": api.singular,
                    "verbs": api.promised()});
                add_names(&mut entry, api);
                let part = |part: &Subresource| {
                    let (group, version, of) = &part.kind;
                    json!({"subresource": part.name, "responseKind": kind(group, version, of), "verbs": part.verbs})
                };
                let parts: Vec<Value> = api.subresources.iter().map(part).collect();
                if !parts.is_empty() {
                    entry["subresources"] = json!(parts);
                }
                entry
            })
            .collect();
        json!({"version": version.version, "resources": list, "freshness": "Current"})
    }
}

fn negotiate(headers: &HeaderMap) -> Result<(MediaType, Option<&'static str>), Status> {
    let accept = headers.get(http::header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    negotiate_discovery(accept).map_err(negotiation_status)
}

fn encoded(media: MediaType, mut value: Value) -> Result<Reply, Status> {
    if media == MediaType::Protobuf
        && let Some(bytes) = meta::gvk(&value).ok().and_then(|gvk| codec::encode_envelope(&gvk, &value).ok())
    {
        return Ok(bytes_reply(StatusCode::OK, media.as_str(), bytes));
    }

    // Upstream's documents of the core group have no apiVersion.
    if value["kind"] == "APIVersions" || value["groupVersion"] == "v1" {
        meta::remove(&mut value, &["apiVersion"]);
    }

    if media == MediaType::Yaml {
        let text = serde_saphyr::to_string(&value).map_err(|error| Status::internal_error(&error.to_string()))?;
        return Ok(bytes_reply(StatusCode::OK, media.as_str(), text));
    }
    Ok(bytes_reply(StatusCode::OK, "application/json", in_upstreams_order(&value, &["kind", "apiVersion"])))
}

/// JSON with the keys of `first`, and then the others in the order of upstream's Go fields. Scripts search these documents as text.
fn in_upstreams_order(value: &Value, first: &[&str]) -> String {
    const ORDER: &str = "name singularName namespaced group groupVersion version kind verbs shortNames categories \
        storageVersionHash versions preferredVersion";

    match value {
        Value::Object(fields) => {
            let place = |key: &str| first.iter().copied().chain(ORDER.split(' ')).position(|known| known == key);
            let mut entries: Vec<(&String, &Value)> = fields.iter().collect();
            entries.sort_by_cached_key(|(key, _)| place(key).unwrap_or(usize::MAX));

            let entries: Vec<String> = entries
                .into_iter()
                .map(|(key, field)| format!("{}:{}", json!(key), in_upstreams_order(field, &[])))
                .collect();
            format!("{{{}}}", entries.join(","))
        }
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(|item| in_upstreams_order(item, &[])).collect();
            format!("[{}]", items.join(","))
        }
        scalar => scalar.to_string(),
    }
}

/// What storage migrators compare to learn that a resource's storage version has changed.
fn storage_version_hash(storage: &GroupVersionKind) -> String {
    BASE64_STANDARD.encode(&Sha256::digest(format!("{}/{}/{}", storage.group, storage.version, storage.kind))[..8])
}

fn api_group(group: &str, versions: &[String]) -> Value {
    let entry = |version: &String| json!({"groupVersion": format!("{group}/{version}"), "version": version});
    let all: Vec<Value> = versions.iter().map(entry).collect();
    json!({"name": group, "versions": all, "preferredVersion": all.first()})
}

fn add_names(entry: &mut Value, api: &ApiResource) {
    if !api.short_names.is_empty() {
        entry["shortNames"] = json!(api.short_names);
    }
    if !api.categories.is_empty() {
        entry["categories"] = json!(api.categories);
    }
}

fn part_entry(api: &ApiResource, part: &Subresource) -> Value {
    let (group, version, kind) = &part.kind;
    let mut entry = json!({"name": format!("{}/{}", api.plural, part.name), "singularName": "",
        "namespaced": api.namespaced, "kind": kind, "verbs": part.verbs});
    if (group, version) != (&api.group, &api.version) {
        if !group.is_empty() {
            entry["group"] = json!(group);
        }
        entry["version"] = json!(version);
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discovery_has_its_keys_in_upstreams_order() {
        let text = r#"{"kind":"APIResourceList","groupVersion":"v1","resources":[{"name":"pods","singularName":"pod","namespaced":true,"kind":"Pod","verbs":["get"]}]}"#;
        let document: Value = serde_json::from_str(text).unwrap();

        assert_eq!(in_upstreams_order(&document, &["kind", "apiVersion"]), text);
    }
}
