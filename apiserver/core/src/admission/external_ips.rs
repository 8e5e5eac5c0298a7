//! DenyServiceExternalIPs: whoever may set `externalIPs` can intercept the cluster's traffic to any address (CVE-2020-8554).

use std::collections::HashSet;

use serde_json::Value;
use xebec_api::{Status, meta};

use super::Request;

/// Rejects new `externalIPs`. A Service keeps those that it has, and may drop them.
///
/// # Errors
/// 403, in upstream's words.
pub fn deny_service_external_ips(request: &Request<'_>, object: &Value) -> Result<(), Status> {
    if !request.is("", "services") || !request.subresource.is_empty() {
        return Ok(());
    }

    let existing: HashSet<&Value> = request.old.into_iter().flat_map(external_ips).collect();
    if external_ips(object).iter().all(|address| existing.contains(address)) {
        return Ok(());
    }
    Err(request.forbidden("Use of external IPs is denied by admission control"))
}

fn external_ips(service: &Value) -> &[Value] {
    meta::list_at(service, &["spec", "externalIPs"])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::admission::{Operation, test_world::with_attributes};

    #[test]
    fn addresses_may_stay_or_go_but_not_come() {
        let service = |addresses: &[&str]| json!({"spec": {"externalIPs": addresses}});
        let stored = service(&["192.0.2.1", "192.0.2.2"]);
        for (old, new, is_allowed) in [
            (None, service(&[]), true),
            (None, service(&["192.0.2.1"]), false),
            (Some(&stored), service(&["192.0.2.2"]), true),
            (Some(&stored), service(&["192.0.2.3"]), false),
        ] {
            let result = with_attributes(Operation::Update, "services", |attributes| {
                deny_service_external_ips(&Request { old, ..attributes.request }, &new)
            });
            assert_eq!(result.is_ok(), is_allowed, "{new}");
        }
    }
}
