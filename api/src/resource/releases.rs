//! Which release serves a resource.

use std::sync::LazyLock;

use super::{Resource, parse, preference};
use crate::gvk::GroupVersion;
use crate::release::Release;

/// The releases in which a version of a resource appears, and in which upstream deprecates it. Xebec removes none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifecycle {
    /// The first release that serves it.
    pub since: Release,
    /// The first release in which it is deprecated.
    pub deprecated: Option<Release>,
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
}
