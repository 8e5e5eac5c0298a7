//! Whether a pod that was bound to this node can run here at all. The scheduler sees to it; who names a node himself is
//! checked here (upstream `pkg/kubelet/lifecycle/predicate.go`).

use k8s_openapi::api::core::v1::Pod;

use crate::pod;

/// Why a pod is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Machine-readable, the scheduler plugin's name.
    pub reason: &'static str,
    /// For people.
    pub message: &'static str,
}

/// Protocol, address and number of the host's ports that a pod takes.
fn host_ports(pod: &Pod) -> Vec<(&str, &str, i32)> {
    let ports = pod::long_running_containers(pod).flat_map(|container| container.ports.iter().flatten());
    let taken = ports.filter_map(|port| {
        let address = port.host_ip.as_deref().filter(|ip| !ip.is_empty()).unwrap_or("0.0.0.0");
        Some((port.protocol.as_deref().unwrap_or("TCP"), address, port.host_port.filter(|number| *number > 0)?))
    });
    taken.collect()
}

/// Refuses a pod whose host ports another pod of this node has.
pub fn refusal<'a>(pod: &Pod, others: impl IntoIterator<Item = &'a Pod>) -> Option<Refusal> {
    let wanted = host_ports(pod);
    if wanted.is_empty() {
        return None;
    }
    let any = |address: &str| address == "0.0.0.0";
    let taken = others.into_iter().flat_map(host_ports).any(|(protocol, address, number)| {
        wanted
            .iter()
            .any(|want| want.0 == protocol && want.2 == number && (any(want.1) || any(address) || want.1 == address))
    });
    taken.then_some(Refusal {
        reason: "NodePorts",
        message: "Pod was rejected: Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports",
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_port_of_the_host_has_one_pod() {
        let pod = |address: &str, protocol: &str, port: i32| -> Pod {
            let ports = json!([{"containerPort": 80, "hostPort": port, "hostIP": address, "protocol": protocol}]);
            serde_json::from_value(json!({"spec": {"containers": [{"name": "c", "ports": ports}]}})).unwrap()
        };
        let held = pod("127.0.0.1", "TCP", 8080);
        for (other, free) in [
            (pod("127.0.0.1", "TCP", 8080), false),
            (pod("", "TCP", 8080), false),
            (pod("127.0.0.2", "TCP", 8080), true),
            (pod("127.0.0.1", "UDP", 8080), true),
            (pod("127.0.0.1", "TCP", 8081), true),
            (Pod::default(), true),
        ] {
            assert_eq!(refusal(&other, [&held]).is_none(), free, "{other:?}");
        }
    }
}
