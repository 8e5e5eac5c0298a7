//! Which release serves a resource.

use std::sync::LazyLock;

use super::{Resource, parse, preference};
use crate::features::Features;
use crate::gvk::GroupVersion;
use crate::release::Release;

/// The releases in which a version of a resource appears, and in which upstream deprecates it. Xebec removes none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifecycle {
    /// The first release that serves it.
    pub since: Release,
    /// The first release in which it is deprecated.
    pub deprecated: Option<Release>,
    /// The feature gates without which nothing acts on its objects, separated by commas.
    pub(super) needs: &'static str,
}

impl Lifecycle {
    /// That of a resource which is the same in all releases.
    pub const ALWAYS: Self = Self { since: Release::OLDEST, deprecated: None, needs: "" };

    /// A gate that is not on, and without which the resource's objects are only stored.
    pub fn lacking_gate(self, features: Features) -> Option<&'static str> {
        self.needs.split_terminator(',').find(|gate| !features.is_on(gate))
    }
}

static ALL: LazyLock<Vec<(Resource, Lifecycle)>> = LazyLock::new(|| {
    parse::parse(crate::version::RESOURCES).expect("the embedded table is well-formed, as a test shows")
});

/// The built-in resources of all releases, the core group first.
pub fn all_resources() -> &'static [(Resource, Lifecycle)] {
    &ALL
}

/// The built-in resources that a release serves.
pub fn resources_of(release: Release) -> impl Iterator<Item = &'static Resource> {
    ALL.iter().filter(move |(_, lifecycle)| lifecycle.since <= release).map(|(resource, _)| resource)
}

/// A release's group versions, the core group first, the preferred version of a group first.
pub fn group_versions_of(release: Release) -> Vec<GroupVersion> {
    let mut all: Vec<GroupVersion> = Vec::new();
    for resource in resources_of(release) {
        let version = resource.group_version();
        if !all.contains(&version) {
            all.push(version);
        }
    }

    all.sort_by(|a, b| a.group.cmp(&b.group).then_with(|| preference(&a.version, &b.version)));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the version could not be lowered, or the previous binary could not read the store.
    #[test]
    fn every_resource_is_stored_in_a_version_that_the_oldest_release_serves() {
        for (resource, _) in all_resources() {
            let stored = resources_of(Release::OLDEST).find(|oldest| oldest.gvk() == resource.storage_gvk());
            assert_eq!(stored.map(|stored| &stored.storage), Some(&resource.storage), "{}", resource.gvk());
        }
        assert!(resources_of(Release::NEWEST).count() > resources_of(Release::OLDEST).count());
    }

    /// A released route stays, so one whose feature never became stable here must say that it does nothing.
    #[test]
    fn a_resource_without_a_stable_version_names_the_gates_that_it_needs() {
        let newest = Features::of(Release::NEWEST);
        for (resource, lifecycle) in all_resources() {
            let has_stable_version = resources_of(Release::NEWEST)
                .any(|other| other.group == resource.group && other.plural == resource.plural && other.version == "v1");

            assert_eq!(lifecycle.lacking_gate(newest).is_none(), has_stable_version, "{}", resource.gvk());
            assert!(lifecycle.needs.split_terminator(',').all(|gate| Features::gates().any(|known| known == gate)));
        }
    }
}
