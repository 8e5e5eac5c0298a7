//! Dynamic resource allocation (kubernetes `pkg/apis/resource/validation`).

use std::collections::HashSet;

use serde_json::Value;
use xebec_api::name_rules;
use xebec_cel::{CompileError, DeviceSelector};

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
    slice_nodes,
    device,
    device_attribute,
);

const ATTRIBUTE_NAME_BYTES_MAX: usize = 32;
const ATTRIBUTES_MAX: usize = 32;
const DOMAIN_BYTES_MAX: usize = 63;
/// Of a selector, and of the JSON that only a driver reads.
const TEXT_BYTES_MAX: usize = 10 * 1024;
const SUBREQUESTS_MAX: usize = 8;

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
            let mut names = HashSet::new();
            let count = alternatives.items().count();
            if count > SUBREQUESTS_MAX {
                alternatives.report(|path| xebec_api::field::Error::too_many(path, count, SUBREQUESTS_MAX));
            }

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
    if !constraint.has("matchAttribute") && !constraint.has("distinctAttribute") {
        constraint.at("matchAttribute").required("");
    }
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
    fn identity(device: &Value) -> [&str; 3] {
        ["driver", "pool", "device"].map(|field| text(device, field))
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
            device.duplicate(id.join("/"));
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

fn slice_nodes(spec: &Cursor<'_>) {
    const ONE: &str = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let mut set = Vec::new();
    for name in ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"] {
        match spec.get(name) {
            None => {}
            Some(field) if field.value == "" => field.invalid("must be either unset or set to a non-empty string"),
            Some(field) if field.value == false => field.invalid("must be either unset or set to true"),
            Some(_) => set.push(format!("`{name}`")),
        }
    }

    match set.len() {
        0 => spec.required(ONE),
        1 => {}
        _ => spec.invalid_as(format!("{{{}}}", set.join(", ")), format!("{ONE}, but multiple fields are set")),
    }

    formats::optional_subdomain(&spec.at("nodeName"));
    if spec.has("nodeSelector") && spec.list("nodeSelector.nodeSelectorTerms").len() != 1 {
        spec.at("nodeSelector.nodeSelectorTerms").invalid("must have exactly one node selector term");
    }
}

fn device(device: &Cursor<'_>) {
    let attributes = device.at("attributes");
    let capacity = device.at("capacity");
    for (name, entry) in attributes.entries().chain(capacity.entries()) {
        attribute_name(&entry, name);
    }
    for (_, attribute) in attributes.entries() {
        attribute.validate_as("resource.v1.DeviceAttribute");
    }

    let count = attributes.entries().count() + capacity.entries().count();
    if count > ATTRIBUTES_MAX {
        device.invalid_as(
            count,
            format!("the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}"),
        );
    }
}

fn device_attribute(attribute: &Cursor<'_>) {
    match attribute.entries().count() {
        0 => attribute.invalid_as("", "exactly one value must be specified"),
        1 => {}
        _ => attribute.invalid("exactly one value must be specified"),
    }
}
