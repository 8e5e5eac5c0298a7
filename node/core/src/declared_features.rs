//! A Node's `status.declaredFeatures` (KEP-5328), by which the scheduler and admission keep from an agent what it cannot do.
//!
//! Every write of the status has the features. The API server drops them at Kubernetes 1.35, or with the gate turned off, so their
//! absence causes only a few writes after each change of the cluster's version.

use xebec_api::Release;

/// What this agent implements of `k8s.io/component-helpers/nodedeclaredfeatures`. The API requires them sorted.
pub const FEATURES: [&str; 4] = [
    "ExtendWebSocketsToKubelet",
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];
/// More than one, since the masters do not switch to a version at the same moment.
const WRITES_PER_VERSION_MAX: u8 = 3;

/// Whether the API servers of this release drop the field.
pub fn are_dropped_in(release: Release) -> bool {
    release.minor() < 36
}

/// The writes that were made for the features alone.
#[derive(Debug, Default)]
pub struct Declaration {
    release: Option<Release>,
    writes: u8,
}

impl Declaration {
    /// Whether to write the status now because the Node has other features, the `stored` ones. `release` is the cluster's, if known.
    pub fn take_write(&mut self, release: Option<Release>, stored: &[String]) -> bool {
        if self.release != release {
            *self = Self { release, writes: 0 };
        }

        let is_kept = release.is_some_and(|release| !are_dropped_in(release));
        let is_due = stored != FEATURES && is_kept && self.writes < WRITES_PER_VERSION_MAX;
        self.writes += u8::from(is_due);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_features_are_written_a_few_times_after_the_version_is_raised() {
        let mut declaration = Declaration::default();
        let mut writes = |release: Release, stored: &[String]| {
            (0..10).filter(|_| declaration.take_write(Some(release), stored)).count()
        };

        assert!(FEATURES.is_sorted());
        assert_eq!(writes(Release::OLDEST, &[]), 0);
        assert_eq!(writes(Release::NEWEST, &FEATURES.map(str::to_owned)), 0);
        assert_eq!(writes(Release::NEWEST, &[]), 3);

        assert_eq!(writes(Release::OLDEST, &[]), 0);
        assert_eq!(writes(Release::NEWEST, &[]), 3);
    }
}
