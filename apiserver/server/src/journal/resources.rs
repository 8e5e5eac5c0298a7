//! Between the store's keys and the names of objects, also for custom resources whose CRD has been deleted.

use crate::objects::Objects;
use crate::registry::ServedResource;
use std::collections::BTreeMap;
use std::sync::Arc;
use xebec_api::Status;
use xebec_journal_core::ObjectRef;

/// A resource whose objects the journal may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// What its keys begin with. It ends in a slash.
    pub prefix: String,
    /// `None` if its CRD no longer exists.
    is_namespaced: Option<bool>,
}

impl Resource {
    /// The full key of one object.
    ///
    /// # Errors
    /// 400 if a namespace is lacking or superfluous, or a name cannot be one.
    pub fn key(&self, namespace: Option<&str>, name: &str) -> Result<String, Status> {
        if let Some(invalid) = namespace.into_iter().chain([name]).find(|text| text.is_empty() || text.contains('/')) {
            return Err(Status::bad_request(format!("{invalid:?} is no name of an object or a namespace")));
        }
        match (namespace, self.is_namespaced) {
            (None, Some(true)) => Err(Status::bad_request("the resource is namespaced: name a namespace")),
            (Some(_), Some(false)) => Err(Status::bad_request("the resource is cluster-scoped: name no namespace")),
            (Some(namespace), _) => Ok(format!("{}{namespace}/{name}", self.prefix)),
            (None, _) => Ok(format!("{}{name}", self.prefix)),
        }
    }
}

/// The resources at one moment. It can be shared with a thread that reads the journal.
pub struct Resources {
    /// `/registry/`.
    prefix: String,
    by_prefix: BTreeMap<String, Arc<ServedResource>>,
}

impl Resources {
    /// The built-in resources, and those of the CRDs that the store has now.
    pub async fn now(objects: &Objects) -> Arc<Self> {
        objects.current_crd_registry().await;
        Arc::new(Self { prefix: objects.path(""), by_prefix: objects.stored_resources() })
    }

    /// The resource of a key, unless its CRD no longer exists or the key holds no object.
    pub fn served(&self, key: &str) -> Option<&Arc<ServedResource>> {
        self.split(key).map(|(served, _)| served)
    }

    /// A resource's path has one segment or two. The rest is the key within the resource.
    fn split<'k>(&self, key: &'k str) -> Option<(&Arc<ServedResource>, &'k str)> {
        let slashes = key.strip_prefix(&self.prefix)?.match_indices('/').take(2);
        slashes.map(|(slash, _)| key.split_at(self.prefix.len() + slash + 1)).find_map(|(prefix, rest)| {
            let served = self.by_prefix.get(prefix)?;
            Some((served, rest))
        })
    }

    /// The object that a key holds; `None` for the server's own keys, such as the map of node ports.
    pub fn object(&self, key: &str) -> Option<ObjectRef> {
        let (group, resource, kind, rest) = match self.split(key) {
            Some((served, rest)) => (&*served.api.group, &*served.api.plural, &*served.api.kind, rest),
            None => {
                // Custom resources are stored under `<group>/<plural>`, and their groups have a dot.
                let (group, path) = key.strip_prefix(&self.prefix)?.split_once('/')?;
                let (plural, rest) = path.split_once('/').filter(|_| group.contains('.'))?;
                (group, plural, "", rest)
            }
        };

        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Some(ObjectRef {
            group: group.to_owned(),
            resource: resource.to_owned(),
            kind: kind.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }

    /// The resource that a user means by a plural, a singular, a kind or a short name, each with or without `.group`. As for
    /// kubectl, the core group comes first, and custom resources last. A deleted CRD's is `plural.group`.
    ///
    /// # Errors
    /// 400 if there is none, or several, or if it is that of Events.
    pub fn find(&self, text: &str) -> Result<Resource, Status> {
        let lower = text.to_ascii_lowercase();
        let (name, group) = lower.split_once('.').map_or((&*lower, None), |(name, group)| (name, Some(group)));
        let is_meant = |served: &ServedResource| {
            let api = &served.api;
            let mut names = [&api.plural, &api.singular, &api.kind].into_iter().chain(&api.short_names);
            group.is_none_or(|group| group == api.group || without_version(group) == api.group)
                && names.any(|other| other.eq_ignore_ascii_case(name))
        };
        let rank = |served: &ServedResource| (served.descriptor.custom.is_some(), !served.api.group.is_empty());

        let mut found: Vec<_> = self.by_prefix.iter().filter(|(_, served)| is_meant(served)).collect();
        found.sort_by_key(|(_, served)| rank(served));
        match found[..] {
            [(_, first), (_, second), ..] if rank(first) == rank(second) => {
                let (one, other) = (&first.descriptor.resource, &second.descriptor.resource);
                Err(Status::bad_request(format!("{text:?} is ambiguous: it may be {one} or {other}")))
            }
            [(_, served), ..] if served.descriptor.custom.is_none() && served.api.plural == "events" => {
                Err(Status::bad_request("the journal does not record Events"))
            }
            [(prefix, served), ..] => {
                Ok(Resource { prefix: prefix.clone(), is_namespaced: Some(served.api.namespaced) })
            }
            [] => match group
                .map(without_version)
                .filter(|group| group.contains('.') && !name.is_empty() && !text.contains('/'))
            {
                Some(group) => Ok(Resource { prefix: format!("{}{group}/{name}/", self.prefix), is_namespaced: None }),
                None => Err(Status::bad_request(format!(
                    "there is no resource {text:?}; if its CRD was deleted, give its plural and group, as widgets.example.com"
                ))),
            },
        }
    }
}

/// kubectl also takes `deployments.v1.apps`. The journal has one history for all versions.
fn without_version(group: &str) -> &str {
    match group.split_once('.') {
        Some((version, rest)) if is_version(version) => rest,
        _ => group,
    }
}

/// As `v1` or `v2beta1`.
fn is_version(text: &str) -> bool {
    let numbers = text.strip_prefix('v').unwrap_or_default().replacen("alpha", "", 1).replacen("beta", "", 1);
    !numbers.is_empty() && numbers.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registry;

    fn resources() -> Resources {
        let registry = Registry::built_in();
        let stored = registry.all().filter(|served| served.is_stored());
        let by_prefix = stored.map(|served| (format!("/registry/{}/", served.storage_path), Arc::clone(served)));
        Resources { prefix: "/registry/".to_owned(), by_prefix: by_prefix.collect() }
    }

    #[test]
    fn keys_are_resolved_also_without_their_crd() {
        let resources = resources();
        for (path, expected) in [
            ("deployments/shop/web", Some("Deployment shop/web")),
            ("services/specs/shop/web", Some("Service shop/web")),
            ("minions/a", Some("Node a")),
            ("apiextensions.k8s.io/customresourcedefinitions/a.b.c", Some("CustomResourceDefinition a.b.c")),
            ("example.com/widgets/shop/a", Some("widgets.example.com shop/a")),
            ("example.com/widgets/a", Some("widgets.example.com a")),
            ("ranges/servicenodeports", None),
            ("clusterversion", None),
        ] {
            let object = resources.object(&format!("/registry/{path}")).map(|object| object.to_string());
            assert_eq!(object.as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn a_resource_is_found_by_the_names_that_kubectl_takes() {
        let resources = resources();
        let key = |kind: &str, namespace: Option<&str>| resources.find(kind).ok()?.key(namespace, "a").ok();

        for kind in ["deploy", "Deployment", "deployments.apps"] {
            assert_eq!(key(kind, Some("shop")).as_deref(), Some("/registry/deployments/shop/a"), "{kind}");
        }
        assert_eq!(key("widgets.example.com", None).as_deref(), Some("/registry/example.com/widgets/a"));

        for (kind, namespace) in [("widgets", None), ("pods", None), ("nodes", Some("shop")), ("pods", Some("a/b"))] {
            assert_eq!(key(kind, namespace), None, "{kind}");
        }
    }

    #[test]
    fn a_resource_may_be_named_with_its_version() {
        assert_eq!(resources().find("deployments.v1.apps").unwrap().prefix, "/registry/deployments/");
    }
}
