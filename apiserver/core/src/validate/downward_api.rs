//! References to a pod's own fields and resources.

use xebec_api::name_rules;

use super::cursor::{Cursor, quantity};

checks!(downward_file, resource_field);

pub(super) const ENV_FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
const VOLUME_FIELDS: [&str; 5] =
    ["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const BYTE_DIVISORS: [&str; 13] = ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];

pub(super) fn field_ref(reference: &Cursor<'_>, supported: &[&str]) {
    let version = reference.text("apiVersion");
    let path = reference.at("fieldPath");
    let unconvertible = |why: String| path.invalid(format!("error converting fieldPath: {why}"));
    let subscripted = path.str().strip_suffix("']").and_then(|start| start.split_once("['"));

    match (path.str(), subscripted) {
        ("", _) => path.required(""),
        _ if version != "v1" => unconvertible(format!("unsupported pod version: {version}")),
        (_, Some(("metadata.labels", key))) => reference.problems_of(key, name_rules::qualified_name),
        (_, Some(("metadata.annotations", key))) => {
            for why in name_rules::qualified_name(&key.to_lowercase()) {
                reference.invalid_as(key, why);
            }
        }
        (label, Some(_)) => unconvertible(format!("field label does not support subscript: {label}")),
        // The former name of `spec.nodeName`.
        ("spec.host", _) if supported.contains(&"spec.nodeName") => {}
        (label, _) if ENV_FIELDS.contains(&label) || VOLUME_FIELDS.contains(&label) => path.one_of(supported),
        ("spec.host" | "spec.restartPolicy" | "spec.schedulerName" | "status.phase", _) => path.one_of(supported),
        (label, _) => unconvertible(format!("field label not supported: {label}")),
    }
}

fn downward_file(file: &Cursor<'_>) {
    match (file.get("fieldRef"), file.get("resourceFieldRef")) {
        (Some(reference), other) => {
            field_ref(&reference, &VOLUME_FIELDS);
            if other.is_some() {
                file.invalid_as("resource", "fieldRef and resourceFieldRef can not be specified simultaneously");
            }
        }
        (None, Some(reference)) => {
            reference.at("containerName").require(|_| reference.validate_as("core.v1.ResourceFieldSelector"));
        }
        (None, None) => file.required("one of fieldRef and resourceFieldRef is required"),
    }
}

fn resource_field(reference: &Cursor<'_>) {
    let resource = reference.text("resource");
    let name = resource.strip_prefix("limits.").or(resource.strip_prefix("requests.")).unwrap_or("");
    if !resource.is_empty() && !name.starts_with("hugepages-") {
        reference.at("resource").one_of(&RESOURCES);
    }

    if quantity(&reference.value["divisor"]).is_none_or(xebec_api::Quantity::is_zero) {
        return;
    }

    let divisor = reference.text("divisor");
    let bytes = BYTE_DIVISORS.join(", ");
    let (values, noun) = match name {
        "cpu" if !matches!(divisor, "1m" | "1") => ("1m and 1", "cpu"),
        _ if BYTE_DIVISORS.contains(&divisor) => return,
        "memory" => (bytes.as_str(), "memory"),
        "ephemeral-storage" => (bytes.as_str(), "local ephemeral storage"),
        _ if name.starts_with("hugepages-") => (bytes.as_str(), "hugepages"),
        _ => return,
    };
    let why = format!("only divisor's values {values} are supported with the {noun} resource");
    reference.at("divisor").invalid_as(resource, why);
}
