//! How much swap a container may use (KEP-2400).

use k8s_openapi::api::core::v1::{Container, Pod};
use xebec_api::typed::enums::QosClass;

use crate::{pod, resources};

/// A container's part of the `swap_bytes` that pods may use: as large as its request's part of the machine's memory. Only
/// containers that may use more memory than they request get any, and none of a critical pod.
pub fn limit_bytes(pod: &Pod, container: &Container, swap_bytes: i64, memory_bytes: i64) -> i64 {
    let request = resources::memory_request(container);
    let limit = resources::own_limit(&container.resources, "memory").map_or(0, resources::whole_value);
    if request == limit
        || request > memory_bytes
        || pod::is_critical(pod)
        || !QosClass::Burstable.is(pod::qos_class(pod))
    {
        return 0;
    }
    i64::try_from(i128::from(swap_bytes) * i128::from(request) / i128::from(memory_bytes.max(1))).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_container_that_can_burst_swaps() {
        for (request, limit, priority, expected) in
            [("1Gi", "2Gi", 0, 256 << 20), ("1Gi", "1Gi", 0, 0), ("1Gi", "2Gi", 2_000_000_000, 0), ("0", "0", 0, 0)]
        {
            let resources = json!({"requests": {"memory": request}, "limits": {"memory": limit}});
            let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
            let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
            assert_eq!(limit_bytes(&pod, &pod::spec(&pod).containers[0], 1 << 30, 4 << 30), expected, "{spec}");
        }
    }
}
