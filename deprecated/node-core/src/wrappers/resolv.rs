//! `resolv.conf`, `/etc/hosts` and the host name of a pod.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Pod;

pub use live::resolv::{Resolv, host_name, hosts, hosts_on_host_network, parse, reachable_from_pods};

/// The pod's resolver configuration by its `dnsPolicy` and `dnsConfig`.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn for_pod(pod: &Pod, cluster_dns: &[IpAddr], domain: &str, host: &Resolv) -> Resolv {
    for_pod_with_warnings(pod, cluster_dns, domain, host).0
}

/// As [`for_pod`], with the reason and message of an Event for each thing that the pod does not get.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn for_pod_with_warnings(
    pod: &Pod,
    cluster_dns: &[IpAddr],
    domain: &str,
    host: &Resolv,
) -> (Resolv, Vec<(&'static str, String)>) {
    live::resolv::for_pod(pod, cluster_dns, domain, host)
}
