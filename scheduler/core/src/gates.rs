//! What the cluster's feature gates allow the scheduler, and ask of it.

/// The default is that of a program which knows nothing of gates: every field of the objects takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gates {
    /// Without it, a device that allows multiple allocations goes to one claim as a whole.
    pub(crate) shares: bool,
    /// Without it, no partition is allocated, and no device that selects its own nodes.
    pub(crate) partitions: bool,
    /// Without it, no device with binding conditions is allocated.
    pub(crate) binding_conditions: bool,
    pub(crate) device_taints: bool,
    pub(crate) taint_rules: bool,
    /// Whether DeviceClasses provide extended resources. That takes a claim which only Xebec's scheduler creates.
    pub(crate) extended_resources: bool,
    pub(crate) declared_features: bool,
    /// A CSIDriver's `preventPodSchedulingIfMissing`.
    pub(crate) required_drivers: bool,
    /// Whether a pod that waits for its volumes or devices gets its node as `nominatedNodeName`.
    pub(crate) nominates_waiting_pods: bool,
    /// Without it, `VolumeBinding` gives no score.
    pub(crate) capacity_scoring: bool,
}

impl Default for Gates {
    fn default() -> Self {
        let all_on = Self::new(|_| Some(true));
        Self { extended_resources: false, ..all_on }
    }
}

impl Gates {
    /// `state` gives a gate's state by its name, or `None` if that is unknown.
    pub fn new(state: impl Fn(&str) -> Option<bool>) -> Self {
        let is_on = |gate: &str| state(gate) == Some(true);
        let may_be_on = |gate: &str| state(gate) != Some(false);
        Self {
            // These write fields, which an API server without the feature drops.
            shares: is_on("DRAConsumableCapacity"),
            binding_conditions: is_on("DRADeviceBindingConditions"),
            extended_resources: is_on("DRAExtendedResource"),
            // These only respect fields that are stored.
            partitions: may_be_on("DRAPartitionableDevices"),
            device_taints: may_be_on("DRADeviceTaints"),
            taint_rules: may_be_on("DRADeviceTaintRules"),
            declared_features: may_be_on("NodeDeclaredFeatures"),
            required_drivers: may_be_on("VolumeLimitScaling"),
            // On in every release, so only the scheduler's own flag gives it a state.
            nominates_waiting_pods: may_be_on("NominatedNodeNameForExpectation"),
            // It moves pods, which must not begin before the version is raised.
            capacity_scoring: is_on("StorageCapacityScoring"),
        }
    }
}

#[cfg(test)]
impl Gates {
    /// All are on, but for this one.
    pub(crate) fn except(gate: &str, state: Option<bool>) -> Self {
        Self::new(|name| if name == gate { state } else { Some(true) })
    }
}
