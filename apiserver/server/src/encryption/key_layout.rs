//! Which resource a key of the store belongs to.

use std::collections::HashMap;
use xebec_api::GroupResource;

/// The resources under `--etcd-prefix`, by storage path.
#[derive(Default)]
pub struct KeyLayout {
    prefix: String,
    built_in: HashMap<String, GroupResource>,
}

impl KeyLayout {
    /// `stored` has each built-in resource with its storage path.
    pub fn new<'a>(etcd_prefix: &str, stored: impl Iterator<Item = (&'a GroupResource, &'a str)>) -> Self {
        let mut built_in = HashMap::new();
        // `events.k8s.io` shares its objects with the core group, under whose name they are configured.
        for (resource, path) in stored {
            if resource.group.is_empty() || !built_in.contains_key(path) {
                built_in.insert(path.to_owned(), resource.clone());
            }
        }
        Self { prefix: format!("/{}/", etcd_prefix.trim_matches('/')), built_in }
    }

    /// `None` for a key that holds no API object. A stock API server does not encrypt those either, even for `*.*`.
    pub(super) fn resource_of(&self, key: &[u8]) -> Option<GroupResource> {
        let path = std::str::from_utf8(key).ok()?.strip_prefix(&self.prefix)?;
        let mut segments = path.split('/');
        let first = segments.next()?;
        let second = segments.next()?;
        let known = self.built_in.get(&path[..first.len() + 1 + second.len()]).or_else(|| self.built_in.get(first));
        // Custom resources are stored under `<group>/<plural>`, and their groups have a dot.
        known.cloned().or_else(|| first.contains('.').then(|| GroupResource::new(first, second)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registry;

    #[test]
    fn keys_are_mapped_to_the_names_of_the_configuration() {
        let layout = KeyLayout::new("/registry", Registry::built_in().storage_paths());
        let name = |key: &str| layout.resource_of(key.as_bytes()).map(|resource| resource.to_string());
        for (key, expected) in [
            ("/registry/secrets/ns/a", "secrets"),
            ("/registry/minions/a", "nodes"),
            ("/registry/events/ns/a", "events"),
            ("/registry/services/specs/ns/a", "services"),
            ("/registry/services/endpoints/ns/a", "endpoints"),
            ("/registry/deployments/ns/a", "deployments.apps"),
            (
                "/registry/apiextensions.k8s.io/customresourcedefinitions/a",
                "customresourcedefinitions.apiextensions.k8s.io",
            ),
            ("/registry/example.com/widgets/ns/a", "widgets.example.com"),
        ] {
            assert_eq!(name(key).as_deref(), Some(expected), "{key}");
        }
        for key in ["/xebec.io/leadership/a/1", "/registry/masterleases/10.0.0.1", "/registry/ranges/servicenodeports"]
        {
            assert_eq!(name(key), None, "{key}");
        }
    }
}
