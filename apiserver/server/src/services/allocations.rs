//! Allocation of a Service's ClusterIPs and node ports, as part of its write.
//!
//! They are chosen before validating admission, which must see them, and claimed after it: the turn at the node ports is not
//! held while a webhook is called.

use super::Allocator;
use super::node_ports::PortMap;
use crate::request::ResourceRequest;
use crate::store::{Compare, Txn};
use bytes::Bytes;
use ipnet::IpNet;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;
use xebec_api::{GroupKind, Status, field, meta};
use xebec_apiserver_core::service::{
    PortError, Refusal, Want, allocatable_ranges, held_addresses, held_ports, ip_address, is_allocatable, is_settled,
    keep_allocated, pick, settle_families,
};

/// A ClusterIP that the write allocates.
struct Taken {
    ip: IpAddr,
    key: String,
    value: Bytes,
    /// Named by the client, so that no other will do.
    explicit: bool,
}

/// The ClusterIPs and node ports that one Service write allocates and releases.
#[derive(Default)]
pub struct Allocations {
    taken: Vec<Taken>,
    released: Vec<String>,
    /// The node ports that the Service held, if the write changes them and they are not claimed yet.
    ports_before: Option<Vec<i64>>,
    ports: Option<PortMap>,
}

impl Allocations {
    /// Chooses a new Service's ClusterIPs and node ports.
    pub async fn for_create(allocator: &Allocator, request: &ResourceRequest, new: &mut Value) -> Result<Self, Status> {
        Self::between(allocator, request, new, None).await
    }

    /// Whether the request's objects are given addresses and ports.
    pub fn apply_to(request: &ResourceRequest) -> bool {
        is_service(request)
    }

    /// Keeps a Service's ClusterIPs and node ports, chooses new ones and releases those that it no longer needs.
    pub async fn for_update(
        allocator: &Allocator,
        request: &ResourceRequest,
        new: &mut Value,
        old: &Value,
    ) -> Result<Self, Status> {
        if is_service(request) && request.info.subresource.is_empty() {
            keep_allocated(new, old);
            return Self::between(allocator, request, new, Some(old)).await;
        }
        Ok(Self::default())
    }

    /// Releases everything that a deleted Service held.
    pub async fn of_deleted(allocator: &Allocator, request: &ResourceRequest, object: &Value) -> Result<Self, Status> {
        if !is_service(request) {
            return Ok(Self::default());
        }

        let released = held_addresses(object).into_iter().map(|ip| address_key(request, ip)).collect();
        let ports = match held_ports(object) {
            held if held.is_empty() => None,
            held => {
                let mut map = PortMap::read(allocator, &request.objects).await?;
                for port in held {
                    map.claimed.release(port);
                }
                Some(map)
            }
        };
        Ok(Self { released, ports, ..Self::default() })
    }

    /// Claims the node ports that were chosen for `service`. `false`: another Service has taken one since.
    pub async fn claim_ports(
        &mut self,
        allocator: &Allocator,
        request: &ResourceRequest,
        service: &Value,
    ) -> Result<bool, Status> {
        let Some(before) = self.ports_before.take() else { return Ok(true) };
        let map = self.ports.insert(PortMap::read(allocator, &request.objects).await?);
        // The Service names all its ports by now, so none is drawn.
        Ok(map.claimed.allocate(&mut service.clone(), &before, 0).is_ok())
    }

    /// Adds the allocations to the Service's transaction. The Service's own compare must come first.
    pub fn join(&self, txn: &mut Txn) -> Result<(), Status> {
        assert!(self.ports_before.is_none(), "node ports are claimed before the commit");
        for taken in &self.taken {
            txn.checks.push(Compare::Unchanged { key: taken.key.clone(), mod_revision: 0 });
            txn.puts.push((taken.key.clone(), taken.value.clone()));
        }
        txn.deletes.extend(self.released.iter().cloned());
        if let Some(ports) = &self.ports {
            ports.join(txn)?;
        }
        Ok(())
    }

    /// The meaning of a failed compare number `index`: an error if the client requested that very address or port, otherwise a
    /// retry.
    pub fn refused(&self, request: &ResourceRequest, name: &str, index: usize) -> Result<(), Status> {
        match index.checked_sub(1).and_then(|index| self.taken.get(index)) {
            Some(taken) if taken.explicit => {
                Err(address_refused(request, name, taken.ip, "provided IP is already allocated"))
            }
            _ => Ok(()),
        }
    }

    async fn between(
        allocator: &Allocator,
        request: &ResourceRequest,
        new: &mut Value,
        old: Option<&Value>,
    ) -> Result<Self, Status> {
        if !is_service(request) {
            return Ok(Self::default());
        }

        let ranges = &allocator.ranges;
        let explicit = held_addresses(new);
        let before: BTreeSet<IpAddr> = old.map(held_addresses).unwrap_or_default().into_iter().collect();
        // A Service keeps an address whose ServiceCIDR is being deleted.
        for ip in explicit.iter().filter(|ip| !before.contains(ip)) {
            check_range(allocator, request, new, *ip).await?;
        }

        match settle_families(new, ranges) {
            Ok(wanted) => choose_addresses(request, new, wanted).await?,
            // An update may keep the families that an earlier release accepted.
            Err(_) if old.is_some_and(|old| settle_families(&mut old.clone(), ranges).is_err()) => {}
            Err(error) => request.served.descriptor.invalid_unless_empty(new, &[error])?,
        }

        let after: BTreeSet<IpAddr> = held_addresses(new).into_iter().collect();
        let mut allocations = Self::default();
        for ip in after.difference(&before).copied() {
            let value = address_claim(request, new, ip)?;
            allocations.taken.push(Taken {
                ip,
                key: address_key(request, ip),
                value,
                explicit: explicit.contains(&ip),
            });
        }
        allocations.released = before.difference(&after).map(|ip| address_key(request, *ip)).collect();

        let ports = old.map(held_ports).unwrap_or_default();
        if !is_settled(new, &ports) {
            let mut map = PortMap::read(allocator, &request.objects).await?;
            let entropy = request.ctx.entropy ^ rand::random::<u64>();
            map.claimed.allocate(new, &ports, entropy).map_err(|refusal| port_refused(request, new, &refusal))?;
            allocations.ports_before = Some(ports);
        }
        Ok(allocations)
    }
}

fn is_service(request: &ResourceRequest) -> bool {
    request.served.descriptor.gvk.group.is_empty() && request.served.descriptor.gvk.kind == "Service"
}

async fn check_range(
    allocator: &Allocator,
    request: &ResourceRequest,
    service: &Value,
    ip: IpAddr,
) -> Result<(), Status> {
    let own = &allocator.ranges;
    let contains = |range: &IpNet| is_allocatable(range, ip);
    if own.iter().any(contains) || service_cidrs(request).await?.iter().any(contains) {
        return Ok(());
    }

    let range = own.iter().find(|range| range.addr().is_ipv4() == ip.is_ipv4()).unwrap_or(&own[0]);
    let why = format!("the provided IP ({ip}) is not in the valid range. The range of valid IPs is {range}");
    Err(address_refused(request, meta::name(service), ip, &why))
}

/// The ranges of the ServiceCIDRs that give out addresses. They are read from the store, so that one which was just created or
/// deleted through another master counts.
async fn service_cidrs(request: &ResourceRequest) -> Result<Vec<IpNet>, Status> {
    let mut ranges = Vec::new();
    let add = |service_cidr: &Value| ranges.extend(allocatable_ranges(service_cidr));
    request.objects.visit_stored("networking.k8s.io", "servicecidrs", add).await?;
    Ok(ranges)
}

/// Gives the Service the addresses that it needs and does not name.
async fn choose_addresses(
    request: &ResourceRequest,
    service: &mut Value,
    wanted: Vec<(IpNet, Want)>,
) -> Result<(), Status> {
    let mut addresses = Vec::new();
    for (range, want) in wanted {
        addresses.push(if let Want::Explicit(ip) = want { ip } else { free_ip(request, &range).await? });
    }
    if let Some(first) = addresses.first() {
        service["spec"]["clusterIP"] = json!(first);
        service["spec"]["clusterIPs"] = json!(addresses);
    }
    Ok(())
}

async fn free_ip(request: &ResourceRequest, range: &IpNet) -> Result<IpAddr, Status> {
    let known = request.objects.all_cached("networking.k8s.io", "ipaddresses", "").await?;
    let used: BTreeSet<IpAddr> = known.iter().filter_map(|object| meta::name(object).parse().ok()).collect();
    let pick_from = |range: &IpNet| pick(range, rand::random::<u64>(), |ip| !used.contains(&ip));
    if let Some(ip) = pick_from(range) {
        return Ok(ip);
    }

    let further = service_cidrs(request).await?;
    let mut of_family = further.iter().filter(|other| other.addr().is_ipv4() == range.addr().is_ipv4());
    of_family.find_map(pick_from).ok_or_else(|| Status::internal_error("failed to allocate a serviceIP: range is full"))
}

/// Addresses are claimed by their IPAddress object, as upstream's allocator does (KEP-1880), so that a stock API server
/// on the same store respects the claim.
fn address_key(request: &ResourceRequest, ip: IpAddr) -> String {
    request.objects.path(&format!("ipaddresses/{ip}"))
}

fn address_claim(request: &ResourceRequest, service: &Value, ip: IpAddr) -> Result<Bytes, Status> {
    let served = request.objects.registry.preferred("networking.k8s.io", "ipaddresses");
    let served = served.ok_or_else(|| Status::internal_error("IPAddress is not served"))?;
    let uid = uuid::Uuid::new_v4().to_string();
    served.encode(&ip_address(ip, meta::namespace(service), meta::name(service), &uid, &request.ctx.now_text()))
}

fn address_refused(request: &ResourceRequest, name: &str, ip: IpAddr, why: &str) -> Status {
    let path = field::Path::new("spec").child("clusterIPs");
    invalid(request, name, &path, &json!([ip.to_string()]), &format!("failed to allocate IP {ip}: {why}"))
}

fn port_refused(request: &ResourceRequest, service: &Value, refusal: &Refusal) -> Status {
    match refusal.error {
        PortError::Full => Status::internal_error(&format!("failed to allocate a nodePort: {}", refusal.error)),
        _ => invalid(request, meta::name(service), &refusal.path, &json!(refusal.number), &refusal.error.to_string()),
    }
}

fn invalid(request: &ResourceRequest, name: &str, path: &field::Path, value: &Value, why: &str) -> Status {
    let gvk = &request.served.descriptor.gvk;
    Status::invalid(&GroupKind::new(&*gvk.group, &*gvk.kind), name, &[field::Error::invalid(path, value.clone(), why)])
}
