//! A claim's `status.allocation`, from the devices that were picked for it.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::{
        core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm},
        resource::v1::{
            AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceClass,
            DeviceRequestAllocationResult, ResourceClaim,
        },
    },
    apimachinery::pkg::api::resource::Quantity,
};

use super::search::Pick;

/// `picks` are those of all the pod's claims on `node`.
pub(super) fn allocation(claim: &ResourceClaim, picks: &[Pick<'_>], node: &str) -> AllocationResult {
    let picks: Vec<_> = picks.iter().copied().filter(|pick| pick.request.is_of(claim)).collect();
    let results = picks.iter().enumerate().map(|(position, pick)| result(pick, position));

    let devices =
        DeviceAllocationResult { results: Some(results.collect()), config: Some(configuration(claim, &picks)) };
    AllocationResult { devices: Some(devices), node_selector: node_selector(&picks, node), allocation_timestamp: None }
}

fn result(pick: &Pick<'_>, position: usize) -> DeviceRequestAllocationResult {
    let alternative = pick.alternative();
    let (driver, pool, device) = pick.device.id();
    let is_shared = pick.device.is_shared();

    let amounts = if is_shared { pick.consumption().unwrap_or_default() } else { Vec::new() };
    let consumed: BTreeMap<_, _> =
        amounts.into_iter().map(|(name, amount)| (name.to_owned(), Quantity(amount.to_string()))).collect();

    DeviceRequestAllocationResult {
        request: alternative.name.clone(),
        driver,
        pool,
        device,
        admin_access: alternative.admin_access.then_some(true),
        tolerations: (!alternative.tolerations.is_empty()).then(|| alternative.tolerations.to_vec()),
        share_id: is_shared.then(|| share_id(&pick.request.claim, position)),
        consumed_capacity: (!consumed.is_empty()).then_some(consumed),
        binding_conditions: pick.device.device.binding_conditions.clone(),
        binding_failure_conditions: pick.device.device.binding_failure_conditions.clone(),
    }
}

/// A UUID of version 8 (RFC 9562). It needs no randomness: one version of a claim is allocated at most once.
fn share_id(claim: &ResourceClaim, position: usize) -> String {
    let uid = claim.metadata.uid.as_deref().unwrap_or_default();
    let version = claim.metadata.resource_version.as_deref().unwrap_or_default();
    let hex = format!("{:032x}", fingerprint(&[position.to_string().as_str(), version, uid]));
    format!("{}-{}-8{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}

/// FNV-1a with 128 bits. It must never change: the names of stored claims follow from it.
pub(super) fn fingerprint(parts: &[&str]) -> u128 {
    const OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0100_0000_0000_0000_0000_013b;

    let bytes = parts.iter().flat_map(|part| part.bytes().chain([0]));
    bytes.fold(OFFSET, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME))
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
fn node_selector(picks: &[Pick<'_>], node: &str) -> Option<NodeSelector> {
    let mut term = NodeSelectorTerm::default();
    if picks.iter().any(|pick| pick.device.nodes().name.is_some() || pick.device.device.binds_to_node == Some(true)) {
        let by_name = NodeSelectorRequirement {
            key: "metadata.name".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node.to_owned()]),
        };
        term.match_fields = Some(vec![by_name]);
    } else {
        // Validation allows a slice or a device one term, so the intersection is one term too.
        for other in picks.iter().filter_map(|pick| pick.device.nodes().selector?.node_selector_terms.first()) {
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
