//! The resources that a cluster serves, from aggregated discovery (KEP-3352).

use serde_json::Value;
use xebec_api::meta;
use xebec_api::url::Url;

use super::url::ObjectRef;

/// A resource in the most preferred version that has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    pub group: String,
    pub version: String,
    pub plural: String,
    pub kind: String,
    pub is_namespaced: bool,
    pub short_names: Vec<String>,
    verbs: Vec<String>,
    subresources: Vec<String>,
}

impl Resource {
    /// As kubectl takes it: `pods`, `deployments.apps`.
    pub fn id(&self) -> String {
        if self.group.is_empty() { self.plural.clone() } else { format!("{}.{}", self.plural, self.group) }
    }

    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.clone() } else { format!("{}/{}", self.group, self.version) }
    }

    /// The plural with the kind's capitals: `NetworkPolicies`.
    pub fn title(&self) -> String {
        let same = self.kind.chars().zip(self.plural.chars()).take_while(|(a, b)| a.eq_ignore_ascii_case(b)).count();
        if same + 1 < self.kind.chars().count() {
            return self.kind.clone();
        }
        self.kind.chars().take(same).chain(self.plural.chars().skip(same)).collect()
    }

    /// The API path of the list in a namespace, or in all.
    pub fn list_path(&self, namespace: &str) -> String {
        api_path(&self.api_version(), if self.is_namespaced { namespace } else { "" }, &self.plural)
    }

    pub fn object_path(&self, namespace: &str, name: &str) -> String {
        Url::from_escaped(self.list_path(namespace)).segment(name).into()
    }

    pub fn object(&self, namespace: &str, name: &str) -> ObjectRef {
        ObjectRef::new(&self.id(), if self.is_namespaced { namespace } else { "" }, name)
    }

    pub fn has_verb(&self, verb: &str) -> bool {
        self.verbs.iter().any(|served| served == verb)
    }

    pub fn has_subresource(&self, name: &str) -> bool {
        self.subresources.iter().any(|served| served == name)
    }

    pub fn is_kind(&self, api_version: &str, kind: &str) -> bool {
        self.kind == kind && self.group == api_version.rsplit_once('/').map_or("", |(group, _)| group)
    }

    /// Whether its group is none of Kubernetes' own.
    pub fn is_custom(&self) -> bool {
        let is_built_in = self.group.strip_suffix(".k8s.io").is_some_and(|name| !name.contains('.'))
            || matches!(
                &*self.group,
                "rbac.authorization.k8s.io" | "flowcontrol.apiserver.k8s.io" | "internal.apiserver.k8s.io"
            );
        self.group.contains('.') && !is_built_in
    }
}

/// The API path of a list.
pub fn api_path(api_version: &str, namespace: &str, plural: &str) -> String {
    Url::collection(api_version, namespace, plural).into()
}

/// The API path of a pod's subresource.
pub fn pod_path(pod: &ObjectRef, subresource: &str) -> String {
    Url::object("v1", &pod.namespace, "pods", &pod.name).segment(subresource).into()
}

#[derive(Debug, Default)]
pub struct Discovery(Vec<Resource>);

impl Discovery {
    /// From the documents of `/api` and `/apis`, which list each group's versions best first.
    pub fn new(documents: [&Value; 2]) -> Self {
        let mut resources = Vec::<Resource>::new();
        for group in documents.into_iter().flat_map(|document| meta::list_at(document, &["items"])) {
            let first = resources.len();
            for version in meta::list_at(group, &["versions"]) {
                for entry in meta::list_at(version, &["resources"]) {
                    let resource = resource(meta::name(group), meta::str_at(version, &["version"]), entry);
                    if !resource.kind.is_empty() && resources[first..].iter().all(|seen| seen.plural != resource.plural)
                    {
                        resources.push(resource);
                    }
                }
            }
        }
        Self(resources)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Resource> {
        self.0.iter()
    }

    pub fn by_id(&self, id: &str) -> Option<&Resource> {
        let (plural, group) = id.split_once('.').unwrap_or((id, ""));
        self.iter().find(|resource| resource.plural == plural && resource.group == group)
    }

    /// Where an ownerReference or an event's involvedObject points.
    pub fn resolve(&self, reference: &Value, namespace: &str) -> Option<ObjectRef> {
        let resource =
            self.iter().find(|resource| resource.is_kind(meta::api_version(reference), meta::kind(reference)))?;
        Some(resource.object(namespace, meta::str_at(reference, &["name"])))
    }
}

fn resource(group: &str, version: &str, entry: &Value) -> Resource {
    let texts = |field| meta::list_at(entry, &[field]).iter().filter_map(Value::as_str).map(str::to_owned).collect();
    let subresources = meta::list_at(entry, &["subresources"]).iter();
    Resource {
        group: group.to_owned(),
        version: version.to_owned(),
        plural: meta::str_at(entry, &["resource"]).to_owned(),
        kind: meta::str_at(entry, &["responseKind", "kind"]).to_owned(),
        is_namespaced: entry["scope"] == "Namespaced",
        short_names: texts("shortNames"),
        verbs: texts("verbs"),
        subresources: subresources.map(|entry| meta::str_at(entry, &["subresource"]).to_owned()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_resource_is_taken_from_the_best_version_that_has_it() {
        let entry = |plural, kind| json!({"resource": plural, "responseKind": {"kind": kind}, "scope": "Namespaced"});
        let groups = json!({"items": [{"metadata": {"name": "example.com"}, "versions": [
            {"version": "v2", "resources": [entry("netpolicies", "NetPolicy")]},
            {"version": "v1", "resources": [entry("netpolicies", "NetPolicy"), entry("notes", "Note")]},
        ]}]});
        let discovery = Discovery::new([&Value::Null, &groups]);
        let found: Vec<_> = discovery.iter().map(|resource| (resource.title(), resource.list_path("a"))).collect();
        assert_eq!(found[0], ("NetPolicies".into(), "/apis/example.com/v2/namespaces/a/netpolicies".into()));
        assert_eq!(found[1..], [("Notes".into(), "/apis/example.com/v1/namespaces/a/notes".into())]);
        assert!(discovery.by_id("notes.example.com").unwrap().is_custom());
    }
}
