//! Which resource a key of the store belongs to.

use crate::registry::Registry;
use std::collections::HashMap;
use xebec_api::GroupResource;

/// The resources under `--etcd-prefix`, by storage path.
#[derive(Default)]
pub(super) struct KeyLayout {
    prefix: String,
    built_in: HashMap<String, GroupResource>,
}

impl KeyLayout {
    pub(super) fn new(etcd_prefix: &str, registry: &Registry) -> Self {
        let mut built_in = HashMap::new();
        // `events.k8s.io` shares its objects with the core group, under whose name they are configured.
        for served in registry.all().filter(|served| served.is_stored()) {
            let resource = &served.descriptor.resource;
            if resource.group.is_empty() || !built_in.contains_key(&served.storage_path) {
                built_in.insert(served.storage_path.clone(), resource.clone());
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

    #[test]
    fn keys_are_mapped_to_the_names_of_the_configuration() {
        let layout = KeyLayout::new("/registry", &Registry::built_in());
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
