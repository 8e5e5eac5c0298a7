//! The pods that node pressure evicts or rejects.

use std::{cmp::Reverse, collections::BTreeSet};

use k8s_openapi::api::core::v1::{Pod, Taint};
use xebec_api::typed::enums::QosClass;
use xebec_api::typed::taint;

use super::{Policy, Pressure, Shortage, Signal, Threshold};
use crate::{pod, resources, security::Rejection, termination::Termination};

/// What a pod uses of the resources that it can be evicted for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PodUsage {
    /// Its working set.
    pub memory_bytes: u64,
    /// Its logs, local volumes and writable layers.
    pub disk_bytes: u64,
    /// The inodes of those.
    pub inodes: u64,
    /// Its processes and threads.
    pub processes: u64,
}

/// The pod to evict: first those that use more than they request, of those the lowest priority, of those the one that is
/// furthest above its request. Critical pods are never evicted.
pub fn victim<'a>(policy: &Policy, shortage: Shortage, pods: &[(&'a Pod, PodUsage)]) -> Option<(&'a Pod, Termination)> {
    let resource = shortage.signal.resource();
    let rank = |(pod, usage): &&(&Pod, PodUsage)| {
        let (used, can_be_requested) = match shortage.signal {
            Signal::Memory | Signal::AllocatableMemory => (usage.memory_bytes, true),
            Signal::NodeFsBytes | Signal::ImageFsBytes => (usage.disk_bytes, true),
            Signal::NodeFsInodes | Signal::ImageFsInodes => (usage.inodes, false),
            Signal::Pids => (usage.processes, false),
        };
        let excess = i128::from(used) - i128::from(resources::pod_requests(pod).get(resource).copied().unwrap_or(0));
        (can_be_requested && excess <= 0, pod::spec(pod).priority.unwrap_or(0), Reverse(excess))
    };
    let (pod, _) = pods.iter().filter(|(pod, _)| !pod::is_critical(pod)).min_by_key(rank)?;

    let amount = |amount: u64| Threshold::Bytes(amount as f64);
    let message = format!(
        "The node was low on resource: {resource}. Threshold quantity: {}, available: {}. ",
        amount(shortage.threshold),
        amount(shortage.available)
    );
    let grace_seconds_max = if shortage.is_hard { 0 } else { policy.pod_grace_seconds_max };
    Some((pod, Termination::eviction(message, grace_seconds_max)))
}

/// Rejects a new pod on a node under pressure. Memory pressure alone rejects only BestEffort pods that do not tolerate it.
pub fn rejection(pod: &Pod, conditions: &BTreeSet<Pressure>) -> Option<Rejection> {
    let memory_taint =
        Taint { key: "node.kubernetes.io/memory-pressure".into(), effect: "NoSchedule".into(), ..Taint::default() };
    let tolerations = pod::spec(pod).tolerations.as_deref().unwrap_or_default();
    let is_affected = |pressure: &Pressure| {
        *pressure != Pressure::Memory
            || QosClass::BestEffort.is(pod::qos_class(pod)) && !taint::is_tolerated(&memory_taint, tolerations)
    };

    let names: Vec<&str> = conditions.iter().map(|pressure| pressure.condition()).collect();
    (conditions.iter().any(is_affected) && !pod::is_critical(pod)).then(|| Rejection {
        reason: "Evicted",
        message: format!("Pod was rejected: The node had condition: [{}]. ", names.join(" ")),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(name: &str, priority: i32, request: Option<&str>) -> Pod {
        let resources = request.map(|memory| json!({"requests": {"memory": memory}}));
        let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
    }

    fn order(signal: Signal, pods: &[(Pod, u64)]) -> String {
        let usage = |used| PodUsage { memory_bytes: used, processes: used, ..PodUsage::default() };
        let mut left: Vec<_> = pods.iter().map(|(pod, used)| (pod, usage(*used))).collect();
        let shortage = Shortage { signal, threshold: 100 << 20, available: 0, is_hard: true };
        let mut order = Vec::new();
        while let Some((found, _)) = victim(&Policy::default(), shortage, &left) {
            order.push(pod::name(found));
            left.retain(|(pod, _)| *pod != found);
        }
        order.join(" ")
    }

    #[test]
    fn pods_above_their_request_go_first_and_critical_ones_never() {
        let pods = [
            (pod("within", -5, Some("100")), 90),
            (pod("important", 10, None), 900),
            (pod("small", 0, Some("100")), 110),
            (pod("large", 0, None), 50),
            (pod("critical", 2_000_000_000, None), 9000),
        ];
        assert_eq!(order(Signal::Memory, &pods), "large small important within");
        assert_eq!(order(Signal::Pids, &pods), "within small large important");
    }

    #[test]
    fn only_a_soft_threshold_grants_a_grace_period() {
        let pod = pod("p", 0, None);
        let policy = Policy { pod_grace_seconds_max: 20, ..Policy::default() };
        let evict = |is_hard| {
            let shortage = Shortage { signal: Signal::Memory, threshold: 100 << 20, available: 1 << 10, is_hard };
            victim(&policy, shortage, &[(&pod, PodUsage::default())]).unwrap().1
        };
        assert_eq!((evict(true).grace_seconds(&pod), evict(false).grace_seconds(&pod)), (1, 20));
        assert_eq!(
            evict(true).message,
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 1Ki. "
        );
    }

    #[test]
    fn memory_pressure_rejects_best_effort_pods_and_disk_pressure_all_but_critical_ones() {
        let pods = [pod("a", 0, None), pod("b", 0, Some("1")), pod("c", 2_000_000_000, None)];
        let rejected = |conditions: BTreeSet<_>| pods.each_ref().map(|pod| rejection(pod, &conditions).is_some());
        assert_eq!(rejected([].into()), [false; 3]);
        assert_eq!(rejected([Pressure::Memory].into()), [true, false, false]);
        assert_eq!(rejected([Pressure::Memory, Pressure::Disk].into()), [true, true, false]);
    }
}
