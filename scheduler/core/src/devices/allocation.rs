//! A claim's `status.allocation`, from the devices that were picked for it.

use k8s_openapi::api::{
    core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm},
    resource::v1::{
        AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceClass,
        DeviceRequestAllocationResult, ResourceClaim,
    },
};

use super::search::Pick;

/// `picks` are those of all the pod's claims.
pub(super) fn allocation(claim: &ResourceClaim, picks: &[Pick<'_>]) -> AllocationResult {
    let picks: Vec<_> = picks.iter().copied().filter(|pick| pick.request.is_of(claim)).collect();
    let results = picks.iter().map(|pick| {
        let (driver, pool, device) = pick.device.id();
        let request = pick.alternative().name.clone();
        let admin_access = pick.alternative().admin_access.then_some(true);
        DeviceRequestAllocationResult { request, driver, pool, device, admin_access, ..Default::default() }
    });

    let devices =
        DeviceAllocationResult { results: Some(results.collect()), config: Some(configuration(claim, &picks)) };
    AllocationResult { devices: Some(devices), node_selector: node_selector(&picks), ..AllocationResult::default() }
}

/// The classes' configuration is copied, so that a later change of a class does not reach a running pod.
fn configuration(claim: &ResourceClaim, picks: &[Pick<'_>]) -> Vec<DeviceAllocationConfiguration> {
    let mut classes: Vec<(&DeviceClass, Vec<String>)> = Vec::new();
    for alternative in picks.iter().map(Pick::alternative) {
        match classes.iter_mut().find(|(class, _)| class.metadata.name == alternative.class.metadata.name) {
            Some((_, requests)) if requests.contains(&alternative.name) => {}
            Some((_, requests)) => requests.push(alternative.name.clone()),
            None => classes.push((alternative.class, vec![alternative.name.clone()])),
        }
    }

    let mut entries = Vec::new();
    for (class, requests) in classes {
        entries.extend(class.spec.config.iter().flatten().map(|config| DeviceAllocationConfiguration {
            source: "FromClass".to_owned(),
            requests: Some(requests.clone()),
            opaque: config.opaque.clone(),
        }));
    }

    for config in claim.spec.devices.iter().flat_map(|devices| devices.config.iter().flatten()) {
        if picks.is_empty()
            || picks.iter().any(|pick| pick.request.is_listed(pick.alternative(), config.requests.as_ref()))
        {
            entries.push(DeviceAllocationConfiguration {
                source: "FromClaim".to_owned(),
                requests: config.requests.clone(),
                opaque: config.opaque.clone(),
            });
        }
    }

    // As upstream, an entry for all requests names none.
    for entry in &mut entries {
        let names = entry.requests.as_ref();
        if picks.iter().all(|pick| pick.request.is_listed(pick.alternative(), names)) {
            entry.requests = None;
        }
    }
    entries
}

/// The nodes that reach all the devices. `None` stands for every node.
fn node_selector(picks: &[Pick<'_>]) -> Option<NodeSelector> {
    let mut term = NodeSelectorTerm::default();
    if let Some(node) = picks.iter().find_map(|pick| pick.device.slice.node_name.clone()) {
        let by_name = NodeSelectorRequirement {
            key: "metadata.name".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node]),
        };
        term.match_fields = Some(vec![by_name]);
    } else {
        // Validation allows a slice one term, so the intersection is one term too.
        for other in
            picks.iter().filter_map(|pick| pick.device.slice.node_selector.as_ref()?.node_selector_terms.first())
        {
            add_missing(&mut term.match_fields, other.match_fields.as_ref());
            add_missing(&mut term.match_expressions, other.match_expressions.as_ref());
        }
    }

    (term != NodeSelectorTerm::default()).then(|| NodeSelector { node_selector_terms: vec![term] })
}

fn add_missing(all: &mut Option<Vec<NodeSelectorRequirement>>, more: Option<&Vec<NodeSelectorRequirement>>) {
    for requirement in more.into_iter().flatten() {
        let all = all.get_or_insert_default();
        if !all.contains(requirement) {
            all.push(requirement.clone());
        }
    }
}
