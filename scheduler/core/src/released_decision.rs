//! A decision as other programs get it. The released [`Reason`] can gain no variant, so it holds the scheduler's later reasons
//! as text, and this file alone reads that text again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::decide;
use crate::reason::Reason as Complete;

/// Where a pod goes, or why nowhere.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum Decision {
    /// The pod fits, and is to be bound.
    Bind {
        /// The name of the chosen node.
        node: String,
    },
    /// The pod fits on no node at present.
    Unfit(Unfit),
}

/// Why no node fits; its `Display` is the message upstream writes into events and conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Unfit {
    /// How many nodes there are.
    pub nodes: usize,
    /// What was wrong, node by node.
    pub refused: BTreeMap<String, Vec<Reason>>,
}

/// Why a node is no place for a pod; its `Display` is upstream's text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum Reason {
    /// The node is cordoned (plugin `NodeUnschedulable`).
    Unschedulable,
    /// The pod's `nodeName` is another node's (plugin `NodeName`).
    OtherNodeRequested,
    /// `TaintToleration`: the first taint that is not tolerated.
    Tainted {
        /// The key of the first taint that the pod does not tolerate.
        key: String,
        /// That taint's value; empty if it has none.
        value: String,
    },
    /// The pod's node selector or required node affinity does not match (plugin `NodeAffinity`).
    NodeAffinity,
    /// Another pod uses one of the pod's host ports (plugin `NodePorts`).
    PortTaken,
    /// `NodeResourcesFit`: what is short, in upstream's words.
    Resource(String),
    /// A volume claim or a resource claim that the pod cannot use, or another reason without a variant of its own.
    Claim(String),
    /// `VolumeBinding`: a claim that should have its volume already.
    ClaimUnbound,
    /// `VolumeBinding`: a volume cannot be used on the node.
    VolumeElsewhere,
    /// `VolumeBinding`: a claim finds no volume on the node.
    NoVolume,
    /// The pod would exceed a constraint's `maxSkew` (plugin `PodTopologySpread`).
    Spread,
    /// `PodTopologySpread`, the node lacking the label.
    SpreadLabelMissing,
    /// `InterPodAffinity`: a required pod is not near.
    Affinity,
    /// `InterPodAffinity`: an unwanted pod is near.
    AntiAffinity,
    /// `InterPodAffinity`: a pod is near that does not want this one.
    ExistingAntiAffinity,
}

impl Unfit {
    /// The error that ended the attempt, such as a device selector that fails.
    pub fn error(&self) -> Option<&Reason> {
        self.refused.values().flatten().find(|reason| reason.complete().is_error())
    }

    /// The plugins that rejected nodes.
    pub fn plugins(&self) -> BTreeSet<&'static str> {
        self.complete().plugins()
    }

    pub(crate) fn complete(&self) -> decide::Unfit {
        let refused =
            self.refused.iter().map(|(node, reasons)| (node.clone(), reasons.iter().map(Reason::complete).collect()));
        decide::Unfit { nodes: self.nodes, refused: refused.collect() }
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.complete().fmt(f)
    }
}

impl Decision {
    pub(crate) fn of(decision: decide::Decision) -> Self {
        match decision {
            decide::Decision::Bind { node } => Self::Bind { node },
            decide::Decision::Unfit(decide::Unfit { nodes, refused }) => {
                let refused =
                    refused.into_iter().map(|(node, reasons)| (node, reasons.into_iter().map(Reason::of).collect()));
                Self::Unfit(Unfit { nodes, refused: refused.collect() })
            }
        }
    }
}

impl Reason {
    /// The plugin whose reason this is.
    pub fn plugin(&self) -> &'static str {
        self.complete().plugin()
    }

    /// Whether evicting other pods could remove it (upstream `Unschedulable`, not `UnschedulableAndUnresolvable`).
    pub fn preemption_may_help(&self) -> bool {
        self.complete().preemption_may_help()
    }

    fn of(reason: Complete) -> Self {
        match reason {
            Complete::Unschedulable => Self::Unschedulable,
            Complete::OtherNodeRequested => Self::OtherNodeRequested,
            Complete::NodeAffinity => Self::NodeAffinity,
            Complete::PortTaken => Self::PortTaken,
            Complete::ClaimUnbound => Self::ClaimUnbound,
            Complete::VolumeElsewhere => Self::VolumeElsewhere,
            Complete::NoVolume => Self::NoVolume,
            Complete::Spread => Self::Spread,
            Complete::SpreadLabelMissing => Self::SpreadLabelMissing,
            Complete::Affinity => Self::Affinity,
            Complete::AntiAffinity => Self::AntiAffinity,
            Complete::ExistingAntiAffinity => Self::ExistingAntiAffinity,
            Complete::Tainted { key, value } => Self::Tainted { key, value },
            Complete::Resource(what) => Self::Resource(what),
            later => Self::Claim(later.to_string()),
        }
    }

    fn complete(&self) -> Complete {
        match self.clone() {
            Self::Unschedulable => Complete::Unschedulable,
            Self::OtherNodeRequested => Complete::OtherNodeRequested,
            Self::NodeAffinity => Complete::NodeAffinity,
            Self::PortTaken => Complete::PortTaken,
            Self::ClaimUnbound => Complete::ClaimUnbound,
            Self::VolumeElsewhere => Complete::VolumeElsewhere,
            Self::NoVolume => Complete::NoVolume,
            Self::Spread => Complete::Spread,
            Self::SpreadLabelMissing => Complete::SpreadLabelMissing,
            Self::Affinity => Complete::Affinity,
            Self::AntiAffinity => Complete::AntiAffinity,
            Self::ExistingAntiAffinity => Complete::ExistingAntiAffinity,
            Self::Tainted { key, value } => Complete::Tainted { key, value },
            Self::Resource(what) => Complete::Resource(what),
            Self::Claim(text) => parse(text),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.complete().fmt(f)
    }
}

/// The later reasons that have no values.
const FIXED: [Complete; 9] = [
    Complete::NotNamed,
    Complete::AddedAffinity,
    Complete::FeaturesMissing,
    Complete::DevicesElsewhere,
    Complete::SearchTooLong,
    Complete::ClaimInUse,
    Complete::AttachLimit,
    Complete::NoCapacity,
    Complete::VolumeZone,
];
/// How the texts of [`Complete::Devices`] begin.
const DEVICE_TEXTS: [&str; 4] = ["resourceclaim ", "request ", "cannot allocate", "invalid resource pools"];

/// The reason that has this text.
fn parse(text: String) -> Complete {
    if let Some(fixed) = FIXED.into_iter().find(|reason| reason.to_string() == text) {
        return fixed;
    }
    if let Some(what) = text.strip_prefix(&Complete::DeviceError(String::new()).to_string()) {
        return Complete::DeviceError(what.to_owned());
    }
    if let Some(driver) = text.strip_suffix(&Complete::DriverMissing(String::new()).to_string()) {
        return Complete::DriverMissing(driver.to_owned());
    }

    let is_of_devices = DEVICE_TEXTS.iter().any(|start| text.starts_with(start));
    if is_of_devices { Complete::Devices(text) } else { Complete::ClaimUnusable(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_reason_survives_its_released_form() {
        let with_values = [
            Complete::Devices("cannot allocate all claims".into()),
            Complete::DeviceError("no such key".into()),
            Complete::DriverMissing("disk.example.com".into()),
            Complete::ClaimUnusable("persistentvolumeclaim \"data\" not found".into()),
        ];

        for reason in FIXED.into_iter().chain(with_values) {
            let released = Reason::of(reason.clone());
            assert_eq!(released, Reason::Claim(reason.to_string()));
            assert_eq!(released.complete(), reason);
        }
    }
}
