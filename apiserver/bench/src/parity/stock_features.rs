//! The flags that give kube-apiserver the features that Xebec has: without the `missing` gates of `kubernetes.gates`, and
//! with the `early` ones of `kubernetes.decisions`.

use xebec_api::{Feature, Features, Release};

const DECISIONS: &str = include_str!("../../../../api/schema/kubernetes.decisions");

/// Missing or early gates that keep their defaults in the stock server.
const UNSWITCHED: [&str; 9] = [
    // It knows this one no longer, and has locked the others.
    "CSIMigrationPortworx",
    "SELinuxChangePolicy",
    "SELinuxMountReadWriteOncePod",
    "WinDSR",
    "WinOverlay",
    // It does not start without this one, on which UnknownVersionInteroperabilityProxy depends.
    "APIServerIdentity",
    // It would default the field before 1.37, which Xebec does not.
    "MaxUnavailableStatefulSet",
    // Its plugin would wait for the policies in v1, which 1.35 does not serve.
    "MutatingAdmissionPolicy",
    // It cannot be set before 1.37.
    "PodLevelResourcesFixKubeletQOSClass",
];

pub fn flags(release: Release) -> Vec<String> {
    let mut flags = vec![format!("--feature-gates={}", gates(release).join(","))];
    if !release.is_at_least(36) {
        // A plugin of 1.36, which emulation leaves on.
        flags.push("--disable-admission-plugins=PodResizeValidator".to_owned());
    }
    flags
}

fn gates(release: Release) -> Vec<String> {
    let is_early = |gate: &str| DECISIONS.lines().any(|line| line.strip_prefix("early ") == Some(gate));
    let setting = |gate: &str| match Features::of(release).state(gate) {
        Feature::Missing => Some(format!("{gate}=false")),
        Feature::On if is_early(gate) => Some(format!("{gate}=true")),
        _ => None,
    };
    Features::gates().filter(|gate| !UNSWITCHED.contains(gate)).filter_map(setting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stock_loses_the_missing_gates_of_a_release_and_gains_the_early_ones() {
        let has = |release, setting: &str| gates(release).iter().any(|found| found == setting);

        for setting in ["SELinuxMount=false", "DRAFractionalCapacityRange=true"] {
            assert!(has(Release::NEWEST, setting) && !has(Release::OLDEST, setting), "{setting}");
        }
        assert!(has(Release::OLDEST, "ServiceCIDRStatusFieldWiping=true"));
        assert!(!has(Release::NEWEST, "WinDSR=false"));
    }

    #[test]
    fn the_newest_release_has_all_admission_plugins() {
        assert!(!flags(Release::NEWEST).concat().contains("--disable-admission-plugins"));
    }
}
