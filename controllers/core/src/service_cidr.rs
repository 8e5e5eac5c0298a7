//! Keeps a deleted ServiceCIDR while Services have ClusterIPs that no other covers (upstream `pkg/controller/servicecidrs`).
//!
//! The API server sets the `Ready` condition of a new ServiceCIDR, because it knows which ranges it allocates from.
//!
//! A live ServiceCIDR gets the finalizer. A deleted one is `Ready=False` with the reason `Terminating` while such
//! addresses exist; other deleted ServiceCIDRs do not count as covering them. The finalizer is removed no earlier than
//! `DELETION_GRACE_SECONDS` after the deletion, so that all API servers have stopped allocating from the range.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::{core::v1::Service, networking::v1::ServiceCIDR};
use serde_json::json;
use xebec_api::typed::enums::ServiceCidrConditionType;

use crate::{Action, meta, protection};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
const TERMINATING: &str = "Terminating";
/// Time for all API servers to see the deletion and stop allocating from the range.
const DELETION_GRACE_SECONDS: i64 = 10;

/// Adds the finalizer to `cidr`, or removes it once `cidr` is deleted and unused.
#[must_use]
pub fn reconcile(
    cidr: &ServiceCIDR,
    all: &[Arc<ServiceCIDR>],
    services: &[Arc<Service>],
    now: Timestamp,
) -> Vec<Action> {
    let Some(deleted) = &cidr.metadata.deletion_timestamp else {
        return protection::keep(cidr, FINALIZER, || true).into_iter().collect();
    };

    let others: Vec<IpNet> =
        all.iter().filter(|other| !meta::is_deleting(&***other)).flat_map(|other| ranges(other)).collect();
    let own = ranges(cidr);
    let covers = |ranges: &[IpNet], address: &IpAddr| ranges.iter().any(|range| range.contains(address));
    let addresses = services.iter().filter_map(|service| service.spec.as_ref()?.cluster_ips.as_ref()).flatten();
    if addresses.filter_map(|ip| ip.parse().ok()).any(|ip| covers(&own, &ip) && !covers(&others, &ip)) {
        return mark_terminating(cidr, now).into_iter().collect();
    }

    match meta::until(now, meta::after_seconds(deleted.0, DELETION_GRACE_SECONDS)) {
        Some(after) => vec![Action::Wake { after }],
        None => protection::keep(cidr, FINALIZER, || false).into_iter().collect(),
    }
}

/// The ranges that it names.
#[must_use]
pub fn ranges(cidr: &ServiceCIDR) -> Vec<IpNet> {
    cidr.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten()).filter_map(|range| range.parse().ok()).collect()
}

fn mark_terminating(cidr: &ServiceCIDR, now: Timestamp) -> Option<Action> {
    let conditions = cidr.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let (ready, others): (Vec<_>, Vec<_>) =
        conditions.partition(|condition| ServiceCidrConditionType::Ready.is(&condition.type_));
    if ready.iter().any(|condition| condition.reason == TERMINATING) {
        return None;
    }
    let ready = json!({ "type": ServiceCidrConditionType::Ready.as_str(), "status": "False", "reason": TERMINATING,
        "lastTransitionTime": meta::wire_time(now),
        "message": "Services still have ClusterIPs in this range; delete them, or create a ServiceCIDR that covers them" });
    let conditions: Vec<_> = others.iter().map(|condition| json!(condition)).chain([ready]).collect();
    Some(Action::patch_status(cidr, json!({ "conditions": conditions })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{parse, printed, written};

    #[test]
    fn a_deleted_range_stays_until_its_addresses_are_gone_or_covered() {
        let spec = json!({ "cidrs": ["10.0.0.0/24"] });
        let live: Arc<ServiceCIDR> = parse(json!({ "spec": spec }));
        let metadata = json!({ "finalizers": [FINALIZER], "deletionTimestamp": "1970-01-01T00:00:00Z" });
        let deleted: Arc<ServiceCIDR> = parse(json!({ "metadata": metadata, "spec": spec }));
        let services = [parse(json!({ "spec": { "clusterIPs": ["10.0.0.7"] } }))];
        let at = |seconds| meta::after_seconds(Timestamp::UNIX_EPOCH, seconds);
        assert_eq!(written(&reconcile(&live, &[], &[], at(0)))["metadata"]["finalizers"], json!([FINALIZER]));
        let in_use = reconcile(&deleted, std::slice::from_ref(&deleted), &services, at(60));
        assert_eq!(written(&in_use)["status"]["conditions"][0]["reason"], TERMINATING);
        assert_eq!(printed(&reconcile(&deleted, &[], &[], at(4))), ["wake after 6s"]);
        assert_eq!(written(&reconcile(&deleted, &[live], &services, at(60)))["metadata"]["finalizers"], json!([]));
    }
}
