//! Dynamic resource allocation (kubernetes `pkg/apis/resource/validation`).

mod capacity;
mod slices;

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use xebec_api::field::Error;
use xebec_api::name_rules;
use xebec_cel::{CompileError, DeviceSelector};

use self::slices::slice_spec;
use super::cursor::{Cursor, list, text};
use super::formats;

checks!(
    device_selector,
    driver_data,
    request_references,
    device_request,
    allocation_count,
    device_constraint,
    full_attribute_name,
    pool_name,
    device_claim_status,
    slice_spec,
    device_attribute,
    device_toleration,
    binding_conditions,
    share_id,
    selected_devices,
    class_resource_name,
    extended_claim_status,
);

const ATTRIBUTE_NAME_BYTES_MAX: usize = 32;
const BINDING_CONDITIONS_MAX: usize = 4;
const DOMAIN_BYTES_MAX: usize = 63;
/// Of a selector, and of the JSON that only a driver reads.
const TEXT_BYTES_MAX: usize = 10 * 1024;
const SUBREQUESTS_MAX: usize = 8;

/// Reports a list or a map with more than `items_max` items, and says whether it did.
fn too_many(items: &Cursor<'_>, items_max: usize) -> bool {
    let count = match items.value {
        Value::Array(items) => items.len(),
        Value::Object(entries) => entries.len(),
        _ => 0,
    };
    if count > items_max {
        items.report(|path| Error::too_many(path, count, items_max));
    }
    count > items_max
}

fn device_selector(expression: &Cursor<'_>) {
    if expression.str().len() > TEXT_BYTES_MAX {
        return expression.too_long(TEXT_BYTES_MAX);
    }

    let compiled = if expression.has_feature("DRAConsumableCapacity") {
        DeviceSelector::compile(expression.str())
    } else {
        DeviceSelector::compile_without_shares(expression.str())
    };
    match compiled {
        Ok(selector) if selector.is_too_complex() => expression.forbidden("too complex, exceeds cost limit"),
        Ok(_) => {}
        Err(CompileError::ResultType { actual, .. }) => {
            expression.invalid(format!("must evaluate to bool or the unknown type, not {actual}"));
        }
        Err(error) => expression.invalid(error.to_string()),
    }
}

fn driver_data(data: &Cursor<'_>) {
    if data.value.to_string().len() > TEXT_BYTES_MAX {
        data.too_long(TEXT_BYTES_MAX);
    } else if !data.value.is_object() {
        data.invalid_as("<value omitted>", "must be a valid JSON object");
    }
}

/// The names by which a claim's requests and subrequests can be referred to.
fn request_names(claim: &Value) -> HashSet<String> {
    let mut names = HashSet::new();
    for request in list(claim, "requests") {
        let name = text(request, "name");
        names.extend(list(request, "firstAvailable").iter().map(|one| format!("{name}/{}", text(one, "name"))));
        names.insert(name.to_owned());
    }
    names
}

fn request_reference(reference: &Cursor<'_>, names: &HashSet<String>) {
    for part in reference.str().splitn(2, '/') {
        reference.problems_of(part, name_rules::dns_label);
    }
    if !names.contains(reference.str()) {
        let why =
            "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
        reference.invalid(why);
    }
}

fn request_references(claim: &Cursor<'_>) {
    let names = request_names(claim.value);
    let references = claim.each("constraints").chain(claim.each("config")).flat_map(|item| item.each("requests"));
    for reference in references {
        request_reference(&reference, &names);
    }
}

fn device_request(request: &Cursor<'_>) {
    const ONE: &str = "exactly one of `exactly` or `firstAvailable` is required";
    match (request.get("exactly"), request.get("firstAvailable")) {
        (None, None) => request.required(ONE),
        (Some(_), Some(_)) => request.invalid_as(Value::Null, format!("{ONE}, but multiple fields are set")),
        (Some(exactly), None) => exactly.validate_as("resource.v1.ExactDeviceRequest"),
        (None, Some(alternatives)) => {
            too_many(&alternatives, SUBREQUESTS_MAX);

            let mut names = HashSet::new();
            for alternative in alternatives.items() {
                alternative.validate_as("resource.v1.DeviceSubRequest");
                if !names.insert(alternative.text("name")) {
                    alternative.at("name").duplicate(alternative.text("name"));
                }
            }
        }
    }
}

fn allocation_count(request: &Cursor<'_>) {
    let count = request.at("count").or_zero();
    match request.text("allocationMode") {
        "All" if count.int() != 0 => count.invalid("must not be specified when allocationMode is 'All'"),
        "ExactCount" if count.int() <= 0 => count.invalid("must be greater than zero"),
        _ => {}
    }
}

fn device_constraint(constraint: &Cursor<'_>) {
    if constraint.has("matchAttribute") || constraint.has("distinctAttribute") {
        return;
    }

    if constraint.has_feature("DRAConsumableCapacity") {
        // Upstream's words, although no field is set.
        constraint.required(
            "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set",
        );
    } else {
        constraint.at("matchAttribute").required("");
    }
}

fn device_toleration(toleration: &Cursor<'_>) {
    let value = toleration.at("value");
    match toleration.text("operator") {
        "Exists" if !value.str().is_empty() => value.invalid("must be empty for operator `Exists`"),
        "Equal" => formats::label_value(&value),
        _ => {}
    }

    if let Some(key) = toleration.get("key") {
        formats::qualified_name(&key);
    }
    toleration.at("operator").one_of(&["Equal", "Exists"]);
    if let Some(effect) = toleration.get("effect") {
        effect.one_of(&["NoExecute", "NoSchedule", "None"]);
    }
}

/// Of a device or an allocation's result. The caller reports lists that are too long.
fn binding_conditions(holder: &Cursor<'_>) {
    let conditions = holder.at("bindingConditions");
    let failures = holder.at("bindingFailureConditions");
    for types in [&conditions, &failures] {
        if types.items().count() <= BINDING_CONDITIONS_MAX {
            for name in types.items() {
                formats::qualified_name(&name);
            }
        }
    }

    let mut awaited = HashSet::new();
    for condition in conditions.items() {
        if !awaited.insert(condition.str()) {
            condition.duplicate(condition.str());
        }
    }
    let mut failing = HashSet::new();
    for failure in failures.items() {
        if !failing.insert(failure.str()) {
            failure.duplicate(failure.str());
        }
        if awaited.contains(failure.str()) {
            failure.invalid("bindingFailureConditions must not overlap with bindingConditions");
        }
    }

    match (awaited.is_empty(), failing.is_empty()) {
        (true, false) => conditions.invalid("bindingConditions are required to use bindingFailureConditions"),
        (false, true) => failures.invalid("bindingFailureConditions are required to use bindingConditions"),
        _ => {}
    }
}

fn share_id(id: &Cursor<'_>) {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let has_groups = id.str().split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    if !has_groups || !id.str().bytes().all(|byte| byte == b'-' || is_digit(byte)) {
        id.invalid("must be a lowercase UUID in 8-4-4-4-12 format");
    }
}

/// A DeviceTaintRule's selector.
fn selected_devices(selector: &Cursor<'_>) {
    if let Some(driver) = selector.get("driver") {
        driver.require(formats::driver_name);
    }
    if let Some(pool) = selector.get("pool") {
        pool.require(pool_name);
    }
    if let Some(device) = selector.get("device") {
        formats::dns_label(&device);
    }
}

/// The extended resource that a DeviceClass provides. A quota must be able to name it.
fn class_resource_name(name: &Cursor<'_>) {
    if !name.str().contains('/') {
        name.invalid("a name must be a domain-prefixed path, such as 'example.com/my-prop'");
    } else if name.str().contains("kubernetes.io/") {
        name.invalid("must not have \"kubernetes.io/\" domain");
    }
    if name.str().starts_with("requests.") {
        name.invalid("must not have \"requests.\" prefix");
    }
    name.problems(name_rules::qualified_name(&format!("requests.{}", name.str())));
}

/// A pod's record of the claim that the scheduler has made for its extended resources.
///
/// A partial update has no containers. It passes if it keeps the record, and is otherwise repeated on the whole pod.
fn extended_claim_status(pod: &Cursor<'_>) {
    const FIELD: &str = "status.extendedResourceClaimStatus";
    if !pod.has(FIELD) || !pod.changed(FIELD) {
        return;
    }

    let status = pod.at(FIELD);
    if status.list("requestMappings").is_empty() {
        status.at("requestMappings").required("at least one request mapping is required");
    }

    let containers = pod.list("spec.initContainers").iter().chain(pod.list("spec.containers"));
    let containers: HashMap<&str, &Value> = containers.map(|one| (text(one, "name"), one)).collect();
    let mut seen = HashSet::new();
    for mapping in status.each("requestMappings") {
        let fields = ["containerName", "resourceName", "requestName"].map(|name| mapping.at(name).or_empty());
        let [container, resource, request] = &fields;
        match containers.get(container.str()) {
            None => {
                container.invalid("must match the name of an entry in spec.initContainers.name or spec.containers.name")
            }
            Some(found) if found["resources"]["requests"].get(resource.str()).is_none() => resource.invalid(
                "must match the extended resource name of an entry in spec.initContainers.resources.requests or \
                 spec.containers.resources.requests",
            ),
            Some(_) => {}
        }
        formats::dns_label(request);

        if !seen.insert([container.str(), resource.str(), request.str()]) {
            for field in &fields {
                field.duplicate(field.str());
            }
        }
    }
    status.at("resourceClaimName").require(formats::dns_subdomain);
}

/// `[domain/]identifier`.
fn attribute_name(place: &Cursor<'_>, name: &str) {
    let (domain, identifier) = name.split_once('/').map_or((None, name), |(domain, rest)| (Some(domain), rest));
    match domain {
        None => {}
        Some("") => place.invalid_as("", "the domain must not be empty"),
        Some(domain) if domain.len() > DOMAIN_BYTES_MAX => place.too_long(DOMAIN_BYTES_MAX),
        Some(domain) => place.problems_of(&domain.to_lowercase(), name_rules::dns_subdomain),
    }

    if domain.is_some() && identifier.is_empty() {
        return place.invalid_as("", "the name must not be empty");
    }
    if identifier.len() > ATTRIBUTE_NAME_BYTES_MAX {
        place.too_long(ATTRIBUTE_NAME_BYTES_MAX);
    }
    if !formats::is_identifier(identifier) {
        let why = "a valid C identifier must start with alphabetic character or '_', followed by a string of \
                   alphanumeric characters or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName', regex used for \
                   validation is '[A-Za-z_][A-Za-z0-9_]*')";
        place.invalid_as(identifier, why);
    }
}

fn full_attribute_name(name: &Cursor<'_>) {
    attribute_name(name, name.str());
    if !name.str().contains('/') {
        name.invalid("a fully qualified name must be a domain and a name separated by a slash");
    }
}

fn pool_name(name: &Cursor<'_>) {
    if name.str().len() > name_rules::DNS_SUBDOMAIN_BYTES_MAX {
        name.too_long(name_rules::DNS_SUBDOMAIN_BYTES_MAX);
    }
    for part in name.str().split('/') {
        name.problems_of(part, name_rules::dns_subdomain);
    }
}

fn device_claim_status(claim: &Cursor<'_>) {
    fn identity(device: &Value) -> [&str; 4] {
        ["driver", "pool", "device", "shareID"].map(|field| text(device, field))
    }

    let status = claim.at("status");
    let names = request_names(&claim.value["spec"]["devices"]);
    for result in status.each("allocation.devices.results") {
        request_reference(&result.at("request"), &names);
    }
    for reference in status.each("allocation.devices.config").flat_map(|config| config.each("requests")) {
        request_reference(&reference, &names);
    }

    let allocated: HashSet<_> = status.list("allocation.devices.results").iter().map(identity).collect();
    let mut reported = HashSet::new();
    for device in status.each("devices") {
        let id = identity(device.value);
        if !allocated.contains(&id) {
            device.invalid("must be an allocated device in the claim");
        }
        if !reported.insert(id) {
            device.duplicate(id.join("/").trim_end_matches('/'));
        }
    }

    let is_new = |consumer| !list(claim.old, "status.reservedFor").contains(consumer);
    if status.has("reservedFor") && !status.has("allocation") {
        status.at("reservedFor").forbidden("may not be specified when `allocated` is not set");
    } else if claim.has("metadata.deletionTimestamp") && status.list("reservedFor").iter().any(is_new) {
        let why = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        status.at("reservedFor").forbidden(why);
    }

    if status.has("allocation") && !claim.old["status"]["allocation"].is_null() {
        claim.immutable("status.allocation", "status.allocation");
    }
}

fn device_attribute(attribute: &Cursor<'_>) {
    match attribute.entries().count() {
        0 => attribute.invalid_as("", "exactly one value must be specified"),
        1 => {}
        _ => attribute.invalid("exactly one value must be specified"),
    }
}
