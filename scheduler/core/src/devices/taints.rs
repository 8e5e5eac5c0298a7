//! Device taints (KEP-5055): those that a driver publishes, and those that DeviceTaintRules add.

use imbl::OrdMap;
use k8s_openapi::api::resource::{
    v1::{DeviceTaint, DeviceToleration},
    v1alpha3::DeviceTaintRuleSpec,
};

use super::pools::PoolDevice;
use crate::gates::Gates;

/// The driver, the pool and the device that a rule names. `None` stands for any.
type Selector = (Option<String>, Option<String>, Option<String>);

#[derive(Clone, Debug, Default)]
pub(super) struct TaintRules {
    /// By the name of the rule.
    selectors: OrdMap<String, Selector>,
    /// By selector, and then by the name of the rule.
    taints: OrdMap<Selector, OrdMap<String, DeviceTaint>>,
}

impl TaintRules {
    pub(super) fn set(&mut self, name: &str, rule: Option<&DeviceTaintRuleSpec>) {
        if let Some(old) = self.selectors.remove(name) {
            let mut others = self.taints.remove(&old).unwrap_or_default();
            others.remove(name);
            if !others.is_empty() {
                self.taints.insert(old, others);
            }
        }

        // A rule without a selector taints no device, and one with an empty selector all.
        let Some(DeviceTaintRuleSpec { device_selector: Some(selector), taint }) = rule else { return };
        let selector = (selector.driver.clone(), selector.pool.clone(), selector.device.clone());
        let taint = DeviceTaint {
            key: taint.key.clone(),
            value: taint.value.clone(),
            effect: taint.effect.clone(),
            time_added: None,
        };
        self.selectors.insert(name.to_owned(), selector.clone());
        self.taints.entry(selector).or_default().insert(name.to_owned(), taint);
    }

    /// The device's own taints, and those of the rules that select it, as far as their gates are on.
    pub(super) fn taints_of<'a>(&'a self, device: PoolDevice<'a>, gates: Gates) -> Vec<&'a DeviceTaint> {
        if !gates.device_taints {
            return Vec::new();
        }

        let mut taints: Vec<&DeviceTaint> = device.device.taints.iter().flatten().collect();
        if self.taints.is_empty() || !gates.taint_rules {
            return taints;
        }

        for driver in [None, Some(&device.slice.driver)] {
            for pool in [None, Some(&device.slice.pool.name)] {
                for name in [None, Some(&device.device.name)] {
                    let selector: Selector = (driver.cloned(), pool.cloned(), name.cloned());
                    if let Some(by_rule) = self.taints.get(&selector) {
                        taints.extend(by_rule.values());
                    }
                }
            }
        }
        taints
    }
}

/// Whether a taint keeps its device from a request with these tolerations. The effect `None`, and unknown ones, do not.
pub(super) fn repels(taint: &DeviceTaint, tolerations: &[DeviceToleration]) -> bool {
    matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute")
        && !tolerations.iter().any(|toleration| tolerates(toleration, taint))
}

fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let allows = |wanted: Option<&str>, actual: &str| wanted.is_none_or(|wanted| wanted.is_empty() || wanted == actual);
    let allows_value = match toleration.operator.as_deref().unwrap_or_default() {
        "" | "Equal" => toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default(),
        "Exists" => true,
        _ => false,
    };

    allows_value && allows(toleration.key.as_deref(), &taint.key) && allows(toleration.effect.as_deref(), &taint.effect)
}
