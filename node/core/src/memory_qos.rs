//! Memory QoS on cgroup v2 (KEP-2570): requests are protected from reclaim, and usage is throttled below the limit.
//!
//! A setting that is configured is always written, also with its neutral value: a resize must undo an earlier one. One that is
//! not configured is written only to undo the [leftovers](MemoryQos::leftovers) of an earlier configuration.

use k8s_openapi::api::core::v1::{Container, Pod};
use xebec_api::typed::enums::QosClass;

use crate::{pod, resources};

/// The smallest page. A kernel with larger ones rounds further down.
pub(super) const PAGE_BYTES: i64 = 4096;
/// As `memory.high`: no throttling.
const UNTHROTTLED: i64 = i64::MAX;
/// The properties for `memory.min`, `memory.low` and `memory.high`.
pub(super) const SYSTEMD_NAMES: [&str; 3] = ["MemoryMin", "MemoryLow", "MemoryHigh"];

/// The two parts of memory QoS. The default has neither.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryQos {
    /// Where throttling begins between the request (0) and the limit (1).
    pub throttling_factor: Option<f64>,
    /// The policy `TieredReservation`.
    pub protects_requests: bool,
}

/// Memory that is protected from reclaim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protection {
    /// Never reclaimed.
    min_bytes: i64,
    /// Reclaimed only if nothing else can be.
    low_bytes: i64,
}

/// A cgroup's memory QoS. `None` leaves a setting alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryControls {
    /// `memory.min` and `memory.low`.
    pub protection: Option<Protection>,
    high_bytes: Option<i64>,
}

/// The settings of the cgroups above the pods'. A cgroup's protection counts only as far as its parent has it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parents {
    /// The cgroup of all pods.
    pub root: MemoryControls,
    /// The cgroup of the Burstable class.
    pub burstable: MemoryControls,
}

impl MemoryQos {
    /// Whether either part is on.
    pub fn is_on(self) -> bool {
        self.protects_requests || self.throttling_factor.is_some()
    }

    /// Without a limit, a container is throttled on its way to the node's allocatable memory.
    pub fn of_container(self, pod: &Pod, container: &Container, allocatable_bytes: i64) -> MemoryControls {
        let request = resources::memory_request(container);
        let limit = match resources::own_limit(&container.resources, "memory") {
            Some(limit) => Some(resources::whole_value(limit)),
            // The pod's cgroup throttles it.
            None if resources::own_limit(&pod::spec(pod).resources, "memory").is_some() => None,
            None => Some(allocatable_bytes),
        };
        self.controls(pod, request, limit)
    }

    /// Only a pod with pod-level resources is throttled as a whole.
    pub fn of_pod(self, pod: &Pod) -> MemoryControls {
        if !self.is_on() {
            return MemoryControls::default();
        }

        let request = resources::pod_requests(pod).get("memory").copied().unwrap_or(0);
        let limit = if pod::spec(pod).resources.is_some() { resources::pod_limit(pod, "memory") } else { None };
        self.controls(pod, request, limit)
    }

    /// The settings that cover the protection of all `pods`.
    pub fn of_parents(self, pods: impl IntoIterator<Item = Protection>) -> Parents {
        let mut guaranteed: i64 = 0;
        let mut burstable: i64 = 0;
        for protection in pods {
            guaranteed = guaranteed.saturating_add(protection.min_bytes);
            burstable = burstable.saturating_add(protection.low_bytes);
        }

        let with_min = |min_bytes| MemoryControls {
            protection: self.protects_requests.then_some(Protection { min_bytes, low_bytes: burstable }),
            high_bytes: None,
        };
        Parents { root: with_min(guaranteed.saturating_add(burstable)), burstable: with_min(0) }
    }

    /// The neutral value of each setting that is turned off, but that a cgroup still has. `read` returns one of its files.
    pub fn leftovers(self, read: impl Fn(&str) -> Option<String>) -> MemoryControls {
        let is_set = |file: &str, neutral: &str| read(file).is_some_and(|value| value.trim() != neutral);
        let is_protected = !self.protects_requests && (is_set("memory.min", "0") || is_set("memory.low", "0"));
        let is_throttled = self.throttling_factor.is_none() && is_set("memory.high", "max");

        MemoryControls {
            protection: is_protected.then(Protection::default),
            high_bytes: is_throttled.then_some(UNTHROTTLED),
        }
    }

    fn controls(self, pod: &Pod, request: i64, limit: Option<i64>) -> MemoryControls {
        let protection = || {
            if QosClass::Guaranteed.is(pod::qos_class(pod)) {
                Protection { min_bytes: request, low_bytes: 0 }
            } else {
                Protection { min_bytes: 0, low_bytes: request }
            }
        };

        let high_bytes = |factor: f64| {
            let Some(limit) = limit else { return UNTHROTTLED };
            let above_request = (limit.saturating_sub(request) as f64 * factor) as i64;
            let high = request.saturating_add(above_request) / PAGE_BYTES * PAGE_BYTES;
            if high > request { high } else { UNTHROTTLED }
        };

        MemoryControls {
            protection: self.protects_requests.then(protection),
            high_bytes: self.throttling_factor.map(high_bytes),
        }
    }
}

impl MemoryControls {
    /// The larger of each setting. A pod has these during a resize: a lower limit waits while the usage is above it, and would
    /// otherwise throttle the pod all that time.
    #[must_use]
    pub fn widened(self, other: Self) -> Self {
        let protection = self.protection.zip(other.protection).map(|(own, other)| Protection {
            min_bytes: own.min_bytes.max(other.min_bytes),
            low_bytes: own.low_bytes.max(other.low_bytes),
        });
        Self { protection, high_bytes: self.high_bytes.max(other.high_bytes) }
    }

    /// These settings, and those of `other` that they leave alone.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self { protection: self.protection.or(other.protection), high_bytes: self.high_bytes.or(other.high_bytes) }
    }

    /// Leaves `memory.high` alone.
    #[must_use]
    pub fn only_protection(self) -> Self {
        Self { high_bytes: None, ..self }
    }

    /// The interface files and their values.
    pub fn files(self) -> Vec<(&'static str, String)> {
        let settings = self.named(["memory.min", "memory.low", "memory.high"]).into_iter();
        settings
            .map(|(file, bytes)| (file, bytes.map_or_else(|| "max".to_owned(), |bytes| bytes.to_string())))
            .collect()
    }

    pub(super) fn systemd_properties(self) -> Vec<String> {
        let property = |(name, bytes)| match bytes {
            Some(bytes) => format!("{name}={bytes}"),
            None => format!("{name}=infinity"),
        };
        self.named(SYSTEMD_NAMES).into_iter().map(property).collect()
    }

    /// The settings in bytes, under these names. `None` is no limit.
    pub(super) fn named(self, [min, low, high]: [&'static str; 3]) -> Vec<(&'static str, Option<i64>)> {
        let mut settings = Vec::new();
        if let Some(Protection { min_bytes, low_bytes }) = self.protection {
            settings.extend([(min, Some(min_bytes)), (low, Some(low_bytes))]);
        }
        if let Some(bytes) = self.high_bytes {
            settings.push((high, (bytes != UNTHROTTLED).then_some(bytes)));
        }
        settings
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const BOTH: MemoryQos = MemoryQos { throttling_factor: Some(0.5), protects_requests: true };
    const ALLOCATABLE_BYTES: i64 = 80 << 10;

    fn pod_with(container: Value, own: Value) -> Pod {
        let spec = json!({"containers": [{"name": "c", "resources": container}], "resources": own});
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    fn burstable() -> Value {
        json!({"requests": {"memory": "8Ki"}, "limits": {"memory": "28Ki"}})
    }

    fn guaranteed() -> Value {
        json!({"limits": {"cpu": "1", "memory": "4Ki"}})
    }

    /// The minimum, the low and the high boundary.
    fn text(controls: MemoryControls) -> String {
        controls.files().into_iter().map(|(_, value)| value).collect::<Vec<_>>().join(" ")
    }

    fn of_container(qos: MemoryQos, pod: &Pod) -> String {
        text(qos.of_container(pod, &pod::spec(pod).containers[0], ALLOCATABLE_BYTES))
    }

    #[test]
    fn each_class_has_its_protection_and_is_throttled_at_a_page_boundary() {
        for (resources, expected) in
            [(guaranteed(), "4096 0 max"), (burstable(), "0 8192 16384"), (json!({}), "0 0 40960")]
        {
            let pod = pod_with(resources, Value::Null);

            assert_eq!(of_container(BOTH, &pod), expected);
            assert_eq!(of_container(MemoryQos::default(), &pod), "");
        }
    }

    #[test]
    fn a_pod_with_its_own_limit_is_throttled_in_place_of_its_containers() {
        let with_own = pod_with(json!({}), burstable());

        assert_eq!([text(BOTH.of_pod(&with_own)), of_container(BOTH, &with_own)], ["0 8192 16384", "0 0 max"]);
        assert_eq!(text(BOTH.of_pod(&pod_with(burstable(), Value::Null))), "0 8192 max");
    }

    #[test]
    fn the_parents_cover_the_protection_of_their_pods() {
        let of = |min_bytes, low_bytes| Protection { min_bytes, low_bytes };
        let parents = BOTH.of_parents([of(100, 0), of(0, 20), of(0, 3)]);

        assert_eq!([text(parents.root), text(parents.burstable)], ["123 23", "0 23"]);
        assert_eq!(parents.root.systemd_properties(), ["MemoryMin=123", "MemoryLow=23"]);
    }

    #[test]
    fn only_a_setting_that_is_turned_off_and_still_in_effect_is_a_leftover() {
        let in_effect = |_: &str| Some("8192\n".to_owned());
        let neutral = |file: &str| Some(if file == "memory.high" { "max\n" } else { "0\n" }.to_owned());
        let off = MemoryQos::default();

        assert_eq!(text(off.leftovers(in_effect)), "0 0 max");
        assert_eq!(text(MemoryQos { protects_requests: true, ..off }.leftovers(in_effect)), "max");
        assert_eq!([BOTH.leftovers(in_effect), off.leftovers(neutral), off.leftovers(|_| None)].map(text), [""; 3]);
    }
}
