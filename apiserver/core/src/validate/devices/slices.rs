//! ResourceSlices.
//!
//! Upstream reports the errors of its handwritten rules first, and then those of the tags on its types. Both passes cover the
//! same lists, and neither looks into a list that is too long.

use std::collections::HashSet;

use serde_json::Value;
use xebec_api::name_rules;

use super::{attribute_name, binding_conditions, capacity, too_many};
use crate::validate::cursor::{Cursor, list};
use crate::validate::formats;

const DEVICES_MAX: usize = 128;
/// In a slice with taints or counters.
const LARGE_DEVICES_MAX: usize = 64;
const ATTRIBUTES_MAX: usize = 32;
const TAINTS_MAX: usize = 16;
const COUNTER_SETS_MAX: usize = 8;
const CONSUMED_SETS_MAX: usize = 2;
const COUNTERS_MAX: usize = 32;

pub(super) fn slice_spec(spec: &Cursor<'_>) {
    slice_nodes(spec);
    if spec.has("sharedCounters") && spec.has("devices") {
        spec.invalid_as("", "only one of `sharedCounters` or `devices` is allowed");
    }

    let is_large = |device: &Value| !list(device, "taints").is_empty() || !list(device, "consumesCounters").is_empty();
    let devices_max = if spec.list("devices").iter().any(is_large) { LARGE_DEVICES_MAX } else { DEVICES_MAX };
    let devices = spec.at("devices");
    let has_too_many = too_many(&devices, devices_max);
    if !has_too_many {
        for one in devices.items() {
            device(&one, spec.is_true("perDeviceNodeSelection"));
        }
        for repeated in repeated(&devices, "name") {
            repeated.duplicate(repeated.text("name"));
        }
    }
    counter_numbers(&spec.at("sharedCounters"), COUNTER_SETS_MAX);

    if !has_too_many {
        for one in devices.items() {
            device_tags(&one);
        }
    }
    counter_sets(&spec.at("sharedCounters"), "name", COUNTER_SETS_MAX);
}

/// The items whose `key` an earlier item has.
fn repeated<'a>(items: &Cursor<'a>, key: &str) -> Vec<Cursor<'a>> {
    let mut seen = HashSet::new();
    items.items().filter(|item| !seen.insert(item.text(key))).collect()
}

/// Validates the fields that choose nodes, and returns those that are set, as messages quote them.
fn node_fields(holder: &Cursor<'_>, names: &[&str], if_empty: &str) -> Vec<String> {
    let mut set = Vec::new();
    for name in names {
        let Some(field) = holder.get(name) else { continue };
        match field.value {
            Value::String(text) if text.is_empty() => field.invalid(if_empty),
            Value::Bool(false) => field.invalid("must be either unset or set to true"),
            value => {
                if value.is_string() {
                    formats::dns_subdomain(&field);
                } else if value.is_object() {
                    field.validate_as("core.v1.NodeSelector");
                }
                set.push(format!("`{name}`"));
            }
        }
    }
    set
}

fn slice_nodes(spec: &Cursor<'_>) {
    const ONE: &str = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let names = ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"];
    let set = node_fields(spec, &names, "must be either unset or set to a non-empty string");

    if spec.has("nodeSelector") && spec.list("nodeSelector.nodeSelectorTerms").len() != 1 {
        spec.at("nodeSelector.nodeSelectorTerms").invalid("must have exactly one node selector term");
    }
    match set.len() {
        0 => spec.required(ONE),
        1 => {}
        _ => spec.invalid_as(format!("{{{}}}", set.join(", ")), format!("{ONE}, but multiple fields are set")),
    }
}

fn device_nodes(device: &Cursor<'_>, is_per_device: bool) {
    const WHEN: &str = "`perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    let names = ["nodeName", "nodeSelector", "allNodes"];
    if !is_per_device {
        if names.iter().any(|name| device.has(name)) {
            let why = format!("`nodeName`, `nodeSelector` and `allNodes` can only be set if {WHEN}");
            device.invalid_as(Value::Null, why);
        }
        return;
    }

    let set = node_fields(device, &names, "must not be empty");
    let one = || format!("exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when {WHEN}");
    match set.len() {
        0 => device.required(one()),
        1 => {}
        _ => device.invalid_as(format!("{{{}}}", set.join(", ")), one()),
    }
}

fn device(device: &Cursor<'_>, is_per_device: bool) {
    formats::dns_label(&device.at("name").or_empty());

    let attributes = device.at("attributes");
    let capacities = device.at("capacity");
    let count = attributes.entries().count() + capacities.entries().count();
    if count > ATTRIBUTES_MAX {
        let why = format!("the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}");
        device.invalid_as(count, why);
    }
    for (name, attribute) in attributes.entries() {
        attribute_name(&attributes, name);
        attribute.validate_as("resource.v1.DeviceAttribute");
    }
    for (name, one) in capacities.entries() {
        attribute_name(&capacities, name);
        capacity::request_policy(&one, device.is_true("allowMultipleAllocations"));
    }

    if !too_many(&device.at("taints"), TAINTS_MAX) {
        for taint in device.each("taints") {
            taint.validate_as("resource.v1.DeviceTaint");
        }
    }
    counter_numbers(&device.at("consumesCounters"), CONSUMED_SETS_MAX);
    device_nodes(device, is_per_device);
    binding_conditions(device);
}

fn device_tags(device: &Cursor<'_>) {
    counter_sets(&device.at("consumesCounters"), "counterSet", CONSUMED_SETS_MAX);
    too_many(&device.at("bindingConditions"), super::BINDING_CONDITIONS_MAX);
    too_many(&device.at("bindingFailureConditions"), super::BINDING_CONDITIONS_MAX);
}

fn counter_numbers(sets: &Cursor<'_>, sets_max: usize) {
    if sets.items().count() <= sets_max {
        for set in sets.items() {
            too_many(&set.at("counters"), COUNTERS_MAX);
        }
    }
}

/// The sets that a slice shares, or that a device consumes of. `key` is the field that names a set.
fn counter_sets(sets: &Cursor<'_>, key: &str, sets_max: usize) {
    if too_many(sets, sets_max) {
        return;
    }

    for repeated in repeated(sets, key) {
        repeated.duplicate(repeated.value.clone());
    }
    for set in sets.items() {
        set.at(key).require(formats::dns_label);

        let counters = set.at("counters");
        if counters.entries().next().is_none() {
            counters.required("");
        }
        for (name, _) in counters.entries() {
            counters.problems_of(name, name_rules::dns_label);
        }
    }
}
