//! Consumable capacity (KEP-5075): how much of a device one request takes, by the device's request policies.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::resource::v1::{CapacityRequestPolicy, CapacityRequestPolicyRange, Device, DeviceCapacity},
    apimachinery::pkg::api::resource::Quantity as QuantityText,
};
use xebec_api::Quantity;

/// A request's `capacity.requests`.
pub(super) type CapacityRequests = BTreeMap<String, QuantityText>;

/// 0 if the text is not a quantity.
pub(super) fn parse(text: &QuantityText) -> Quantity {
    text.0.trim().parse().unwrap_or_default()
}

/// What a request takes of each of a device's capacities. `None` if even the unused device cannot give that.
pub(super) fn consumption<'a>(
    requests: Option<&CapacityRequests>,
    device: &'a Device,
) -> Option<Vec<(&'a str, Quantity)>> {
    let exists = |name: &String| device.capacity.as_ref().is_some_and(|all| all.contains_key(name));
    if requests.is_some_and(|requests| !requests.keys().all(exists)) {
        return None;
    }

    let mut amounts = Vec::new();
    for (name, capacity) in device.capacity.iter().flatten() {
        let requested = requests.and_then(|requests| requests.get(name));
        amounts.push((name.as_str(), consumed(requested.map(parse), capacity)?));
    }
    Some(amounts)
}

fn consumed(requested: Option<Quantity>, capacity: &DeviceCapacity) -> Option<Quantity> {
    let total = parse(&capacity.value);
    let amount = match (requested, &capacity.request_policy) {
        (Some(requested), Some(policy)) => round_up(requested, policy)?,
        (Some(requested), None) => requested,
        (None, Some(policy)) => policy.default.as_ref().map_or(total, parse),
        (None, None) => total,
    };

    // A negative amount would add to the device.
    (amount.sign() >= 0 && amount <= total).then_some(amount)
}

/// The least amount that the policy allows, and that covers the request.
fn round_up(requested: Quantity, policy: &CapacityRequestPolicy) -> Option<Quantity> {
    if let Some(range) = &policy.valid_range {
        let amount = next_step(requested, range)?;
        return range.max.as_ref().is_none_or(|max| amount <= parse(max)).then_some(amount);
    }

    match policy.valid_values.as_deref() {
        None | Some([]) => Some(requested),
        Some(values) => values.iter().map(parse).filter(|value| *value >= requested).min(),
    }
}

fn next_step(requested: Quantity, range: &CapacityRequestPolicyRange) -> Option<Quantity> {
    let min = parse(&range.min);
    if requested < min {
        return Some(min);
    }
    let Some(step) = range.step.as_ref().map(parse).filter(|step| step.sign() > 0) else { return Some(requested) };

    // Whole units where they suffice: thousandths of a capacity in bytes may not fit in 64 bits.
    let is_whole = min.is_whole() && step.is_whole();
    let units = |amount: Quantity| i128::from(if is_whole { amount.value() } else { amount.milli_value() });
    let steps = (units(requested) - units(min) + units(step) - 1) / units(step);
    let rounded = i64::try_from(units(min) + steps * units(step)).ok()?;

    let rounded = if is_whole {
        Quantity::from_i64(rounded, step.format())
    } else {
        Quantity::from_milli(rounded, step.format())
    };
    // A request beyond 64 bits was cut off above.
    (rounded >= requested).then_some(rounded)
}
