//! Which addresses the kubelet may dial for a `CONNECT` tunnel.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Pod;

use crate::{actual::Actual, pod};

/// The addresses at which a pod can be dialed: those of its ready sandbox, or the node's for a host-network pod.
///
/// They come from the runtime and never from `status.podIP`, which API clients can write. Loopback, link-local and
/// other non-unicast addresses are excluded: they reach the node's own services or a cloud's metadata service.
pub fn addresses(pod: &Pod, actual: &Actual, node_ip: IpAddr) -> Vec<IpAddr> {
    let Some(sandbox) = actual.sandbox() else { return Vec::new() };
    let mut addresses: Vec<IpAddr> = if pod::host_network(pod) {
        vec![node_ip]
    } else {
        sandbox.ips.iter().filter_map(|ip| ip.parse().ok()).collect()
    };
    addresses.retain(|address| is_routable(*address));
    addresses
}

fn is_routable(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !(is_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::actual::Sandbox;

    fn dialable(host_network: bool, ready: bool, sandbox_ips: &[&str], node_ip: &str) -> Vec<String> {
        let pod = json!({"spec": {"containers": [], "hostNetwork": host_network}, "status": {"podIP": "192.0.2.99"}});
        let ips = sandbox_ips.iter().map(ToString::to_string).collect();
        let sandbox = Sandbox { id: "s".into(), attempt: 0, ready, created_at: jiff::Timestamp::UNIX_EPOCH, ips };
        let actual = Actual::new(vec![sandbox], Vec::new());
        let found = addresses(&serde_json::from_value(pod).unwrap(), &actual, node_ip.parse().unwrap());
        found.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_running_pods_can_be_dialed() {
        assert_eq!(dialable(false, true, &["10.244.1.5"], "192.0.2.1"), ["10.244.1.5"]);
        assert_eq!(dialable(true, true, &[], "192.0.2.1"), ["192.0.2.1"]);
        assert!(dialable(false, false, &["10.244.1.5"], "192.0.2.1").is_empty());
        assert!(dialable(true, false, &[], "192.0.2.1").is_empty());
    }

    #[test]
    fn local_addresses_are_never_dialed() {
        assert!(dialable(true, true, &[], "127.0.0.1").is_empty());
        let local = ["127.0.0.2", "169.254.1.1", "0.0.0.0", "::1", "::ffff:127.0.0.1", "fe80::1", "224.0.0.1"];
        assert!(dialable(false, true, &local, "192.0.2.1").is_empty());
    }
}
