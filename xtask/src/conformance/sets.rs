//! The named sets of specs: which specs each has, and what cluster it needs.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Set {
    /// The specs labelled Conformance
    Conformance,
    /// Dynamic resource allocation
    Dra,
    /// The external storage suite, for the class `local`
    LocalVolumes,
    /// The external storage suite, for a CSI driver
    Csi,
    /// The horizontal pod autoscaler, under real load
    Autoscaling,
    /// Conntrack, dual stack and load balancers
    Network,
    /// The fixtures of every Pod Security check
    PodSecurity,
}

/// Ginkgo's filters. `docs/testing/conformance.md` gives the reason for each spec that is left out.
#[derive(Default)]
pub struct Selection {
    pub labels: &'static str,
    pub focus: &'static [&'static str],
    pub skip: &'static [&'static str],
    /// Parts of the reasons with which a spec may skip itself.
    pub inapplicable: &'static [&'static str],
    /// The definition of the storage driver, relative to the suite's module.
    pub driver: Option<&'static str>,
}

const STORAGE: Selection = Selection {
    labels: "!Disruptive && !Feature:Windows",
    focus: &["External Storage"],
    skip: &[
        // These enter the mount namespace of PID 1, which is the machine's.
        "should not mount / map unused volumes",
        "should remount stale subpath bind mount",
        // There is no stand-in for the image of its populator.
        "any volume data source",
    ],
    inapplicable: &[
        // What the driver lacks.
        "doesn't support",
        "does not support",
        "has no configured VolumeAttributesClass",
        "doesn't specify performance test options",
        "only supports singleNodeVolume",
        "Not enough topologies",
        "not compatible with a multi-topology environment",
        // Combinations that the suite skips for every driver.
        "covered by block volume case",
        "Block volumes do not support mount options",
        "multiple PV mount test for block mode",
        "not valid for Block volume mode",
        "raw block volumes cannot be read-only",
        "test for expansion",
        "Multiple generic ephemeral volumes with immediate binding",
    ],
    driver: None,
};

impl Set {
    /// `None` if the set is a Go test, without specs.
    pub fn selection(self) -> Option<Selection> {
        Some(match self {
            Self::Conformance => Selection { labels: "Conformance", ..Selection::default() },
            Self::Dra => Selection {
                labels: "DRA && !Feature:OffByDefault && !Conformance",
                skip: &["with v1beta[12] API"],
                ..Selection::default()
            },
            Self::LocalVolumes => Selection { driver: Some("drivers/local.yaml"), ..STORAGE },
            Self::Csi => Selection { driver: Some("drivers/csi.yaml"), ..STORAGE },
            Self::Autoscaling => Selection { labels: "Feature:HPA", ..Selection::default() },
            Self::Network => Selection {
                labels: "sig-network && !Feature:SCTPConnectivity",
                focus: &[r"\] Conntrack", "Feature:IPv6DualStack", "Feature:LoadBalancer"],
                // These need a load balancer in front of the nodes, which spreads one address over several.
                skip: &["should target all nodes with endpoints", "switch session affinity for LoadBalancer .* Local"],
                ..Selection::default()
            },
            Self::PodSecurity => return None,
        })
    }

    pub fn is_dual_stack(self) -> bool {
        self == Self::Network
    }

    /// An autoscaling spec requests up to 5 CPUs, and a node offers as many as the machine has.
    pub fn nodes(self) -> usize {
        if self == Self::Autoscaling { 6 } else { 2 }
    }

    /// An autoscaling spec burns CPU time, and fails if it gets too little.
    pub fn procs(self) -> u16 {
        if self == Self::Autoscaling { 4 } else { 8 }
    }
}
