//! A Node's `status.declaredFeatures` (KEP-5328), by which the scheduler and admission keep from an agent what it cannot do.
//!
//! Every write of the status has the features. The API server drops them at Kubernetes 1.35, or with the gate turned off, so their
//! absence causes only a few writes after each change of the cluster's version or of that gate.

use xebec_api::Release;

/// What this agent implements of `k8s.io/component-helpers/nodedeclaredfeatures`. The API requires them sorted.
pub const FEATURES: [&str; 4] = [
    "ExtendWebSocketsToKubelet",
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];
/// The gate of the field itself.
pub const GATE: &str = "NodeDeclaredFeatures";
/// The gates that the agent follows. `ExtendWebSocketsToKubelet` cannot be switched.
pub const GATES: [&str; 4] = [GATE, FEATURES[1], FEATURES[2], FEATURES[3]];
/// More than one, since the masters do not switch to a version at the same moment.
const WRITES_PER_VERSION_MAX: u8 = 3;

/// What an agent declares. `is_off` tells whether its own flags turn a gate off, which keeps the pods that need it away.
pub fn declared(is_off: impl Fn(&str) -> bool) -> Vec<String> {
    let has_gate_off = |feature: &str| GATES.contains(&feature) && is_off(feature);
    let is_declared = |feature: &&str| !is_off(GATE) && !has_gate_off(feature);
    FEATURES.into_iter().filter(is_declared).map(str::to_owned).collect()
}

/// Whether the API servers of this release drop the field.
pub fn are_dropped_in(release: Release) -> bool {
    release.minor() < 36
}

/// The writes that were made for the features alone.
#[derive(Debug, Default)]
pub struct Declaration {
    release: Option<Release>,
    gate: Option<bool>,
    writes: u8,
}

impl Declaration {
    /// Whether to write the status now for the features alone. `release` and `gate` are the cluster's, if known. Without the gate,
    /// a release that may keep the field is tried: that costs at most a few writes.
    pub fn take_write(&mut self, release: Option<Release>, gate: Option<bool>, is_stored: bool) -> bool {
        if (self.release, self.gate) != (release, gate) {
            *self = Self { release, gate, writes: 0 };
        }

        let is_kept = gate.unwrap_or_else(|| release.is_some_and(|release| !are_dropped_in(release)));
        let is_due = !is_stored && is_kept && self.writes < WRITES_PER_VERSION_MAX;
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
        let mut writes = |release: Release, gate: Option<bool>, is_stored: bool| {
            (0..10).filter(|_| declaration.take_write(Some(release), gate, is_stored)).count()
        };

        assert_eq!(writes(Release::OLDEST, None, false), 0);
        assert_eq!(writes(Release::NEWEST, None, true), 0);
        assert_eq!(writes(Release::NEWEST, None, false), 3);

        assert_eq!(writes(Release::OLDEST, None, false), 0);
        assert_eq!(writes(Release::NEWEST, None, false), 3);

        assert_eq!(writes(Release::NEWEST, Some(false), false), 0);
        assert_eq!(writes(Release::NEWEST, Some(true), false), 3);
    }

    #[test]
    fn a_feature_that_is_turned_off_is_not_declared() {
        assert!(FEATURES.is_sorted());
        assert_eq!(declared(|_| false), FEATURES);
        assert_eq!(declared(|gate| gate == "RestartAllContainersOnContainerExits"), FEATURES[..3]);
        assert!(declared(|gate| gate == GATE).is_empty());
    }
}
