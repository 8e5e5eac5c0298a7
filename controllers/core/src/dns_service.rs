//! The Service `kube-system/kube-dns`. It reserves the address at which nodes serve DNS, and leads to CoreDNS's pods where
//! nodes do not.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use serde_json::json;

use crate::action::Action;

/// Its namespace and name.
pub const KEY: (&str, &str) = ("kube-system", "kube-dns");

/// Creates the cluster's DNS Service.
#[must_use]
pub fn create(address: IpAddr) -> Action {
    let port = |name: &str, protocol: &str| json!({"name": name, "port": 53, "protocol": protocol});
    let service = json!({
        "metadata": {"namespace": KEY.0, "name": KEY.1, "labels": {"k8s-app": "kube-dns", "kubernetes.io/cluster-service": "true"}},
        "spec": {"clusterIP": address, "selector": {"k8s-app": "kube-dns"}, "ports": [port("dns", "UDP"), port("dns-tcp", "TCP")]},
    });
    Action::create(&serde_json::from_value::<Service>(service).expect("the object is written for its type"))
}
