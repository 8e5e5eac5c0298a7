//! A built-in or custom resource, as discovery lists it.

use xebec_api::resource::{self, Resource, Verb};
use xebec_apiserver_core::custom::Kind;

/// The verbs of custom resources, in upstream's order.
const VERBS: [&str; 8] = ["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];
/// The verbs of their `status` and `scale` subresources.
const SUBRESOURCE_VERBS: [&str; 3] = ["get", "patch", "update"];

/// One resource in one version.
pub struct ApiResource {
    /// API group, `""` for core.
    pub group: String,
    /// API version.
    pub version: String,
    /// `Deployment`.
    pub kind: String,
    /// `deployments`.
    pub plural: String,
    /// `deployment`.
    pub singular: String,
    /// `deploy`.
    pub short_names: Vec<String>,
    /// `all`.
    pub categories: Vec<String>,
    /// Whether the resource is namespaced.
    pub namespaced: bool,
    /// The supported verbs; any other gets 405.
    pub verbs: Vec<&'static str>,
    /// Whether its CRD is being deleted. Discovery then omits `create`, `patch` and `update`.
    pub is_terminating: bool,
    /// Parts of its objects with URLs of their own.
    pub subresources: Vec<Subresource>,
}

/// A subresource.
pub struct Subresource {
    /// `status`, `scale`.
    pub name: String,
    /// Group, version and kind of what is exchanged.
    pub kind: (String, String, String),
    /// The supported verbs; any other gets 405.
    pub verbs: Vec<&'static str>,
}

fn verbs(verbs: &[Verb]) -> Vec<&'static str> {
    verbs.iter().map(|verb| verb.as_str()).collect()
}

fn owned(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

impl ApiResource {
    /// The subresource of this name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|subresource| subresource.name == name)
    }

    /// The verbs that discovery lists.
    pub fn promised(&self) -> Vec<&'static str> {
        let writes = |verb: &&&str| matches!(**verb, "create" | "patch" | "update");
        self.verbs.iter().filter(|verb| !(self.is_terminating && writes(verb))).copied().collect()
    }
}

impl From<&Resource> for ApiResource {
    fn from(resource: &Resource) -> Self {
        let subresource = |subresource: &resource::Subresource| Subresource {
            name: subresource.name.to_owned(),
            kind: (subresource.group.to_owned(), subresource.version.to_owned(), subresource.kind.to_owned()),
            verbs: verbs(&subresource.verbs),
        };
        Self {
            group: resource.group.to_owned(),
            version: resource.version.to_owned(),
            kind: resource.kind.to_owned(),
            plural: resource.plural.to_owned(),
            singular: resource.singular.clone(),
            short_names: owned(&resource.short_names),
            categories: owned(&resource.categories),
            namespaced: resource.namespaced,
            verbs: verbs(&resource.verbs),
            is_terminating: false,
            subresources: resource.subresources.iter().map(subresource).collect(),
        }
    }
}

impl From<&Kind> for ApiResource {
    fn from(kind: &Kind) -> Self {
        let subresource = |name: &str, group: &str, version: &str, of: &str| Subresource {
            name: name.to_owned(),
            kind: (group.to_owned(), version.to_owned(), of.to_owned()),
            verbs: SUBRESOURCE_VERBS.to_vec(),
        };

        let gvk = &kind.gvk;
        let status = kind.has_status.then(|| subresource("status", &gvk.group, &gvk.version, &gvk.kind));
        let scale = kind.scale.is_some().then(|| subresource("scale", "autoscaling", "v1", "Scale"));
        Self {
            group: gvk.group.clone(),
            version: gvk.version.clone(),
            kind: gvk.kind.clone(),
            plural: kind.plural.clone(),
            singular: kind.singular.clone(),
            short_names: kind.short_names.clone(),
            categories: kind.categories.clone(),
            namespaced: kind.namespaced,
            verbs: VERBS.to_vec(),
            is_terminating: kind.is_terminating,
            subresources: status.into_iter().chain(scale).collect(),
        }
    }
}
