//! What has become of the addresses and ports of a Service that an undo brings back.

use super::Allocator;
use super::node_ports::PortMap;
use crate::objects::Objects;
use serde_json::Value;
use xebec_api::{Status, meta};
use xebec_apiserver_core::service::{held_addresses, held_ports};
use xebec_journal_core::documents::LossReason;

const INGRESS: &[&str] = &["status", "loadBalancer", "ingress"];

/// Removes from `service` what other Services have now, so that it is given something else. `stored` is the version that it
/// replaces. It takes the turn at the node ports, which the caller must not hold.
pub async fn give_up_taken(
    allocator: &Allocator,
    objects: &Objects,
    service: &mut Value,
    stored: Option<&Value>,
) -> Result<Vec<LossReason>, Status> {
    let mut losses = Vec::new();
    let own_addresses = stored.map(held_addresses).unwrap_or_default();
    for ip in held_addresses(service) {
        if !own_addresses.contains(&ip)
            && objects.store.get(&objects.path(&format!("ipaddresses/{ip}"))).await?.0.is_some()
        {
            meta::remove(service, &["spec", "clusterIP"]);
            meta::remove(service, &["spec", "clusterIPs"]);
            losses.push(LossReason::AddressTaken { address: ip.to_string() });
        }
    }

    let own_ports = stored.map(held_ports).unwrap_or_default();
    let mut wanted = held_ports(service);
    wanted.retain(|port| !own_ports.contains(port));
    if !wanted.is_empty() {
        let mut map = PortMap::read(allocator, objects).await?;
        for port in wanted.into_iter().filter(|port| map.claimed.claim(*port).is_err()) {
            remove_port(service, port);
            losses.push(LossReason::NodePortTaken { port });
        }
    }

    if stored.is_none() && !meta::list_at(service, INGRESS).is_empty() {
        let others = objects.all_cached("", "services", "").await?;
        if let Some(address) = shared_address(service, &others) {
            meta::remove(service, INGRESS);
            losses.push(LossReason::LoadBalancerTaken { address });
        }
    }
    Ok(losses)
}

fn remove_port(service: &mut Value, number: i64) {
    if meta::i64_at(service, &["spec", "healthCheckNodePort"]) == Some(number) {
        meta::remove(service, &["spec", "healthCheckNodePort"]);
    }

    let ports = meta::get_mut(service, &["spec", "ports"]).and_then(Value::as_array_mut);
    for port in ports.into_iter().flatten().filter(|port| port["nodePort"] == number) {
        meta::remove(port, &["nodePort"]);
    }
}

/// A load balancer's address is claimed by nothing but the Service's status. The cache may still have the Service itself.
fn shared_address(service: &Value, all: &[Value]) -> Option<String> {
    let others = all.iter().filter(|other| meta::uid(other) != meta::uid(service));
    let taken: Vec<&Value> = others.flat_map(|other| meta::list_at(other, INGRESS)).map(|entry| &entry["ip"]).collect();

    let mut own = meta::list_at(service, INGRESS).iter().map(|entry| &entry["ip"]);
    own.find(|ip| ip.is_string() && taken.contains(ip))?.as_str().map(str::to_owned)
}
