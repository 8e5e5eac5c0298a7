//! Checks of one value's format (apimachinery `pkg/util/validation`).

use std::net::IpAddr;

use ipnet::IpNet;
use xebec_api::name_rules;
use xebec_api::selector::LabelSelector;

use super::cursor::Cursor;
use crate::metadata::{path_segment_name, validate_labels};

checks!(
    dns_label,
    dns_subdomain,
    dns_1035_label,
    optional_label,
    optional_subdomain,
    qualified_name,
    lowercase_qualified_name,
    fully_qualified_name,
    label_value,
    labels,
    label_requirement,
    parsable_selector,
    path_segment,
    port,
    port_name,
    port_or_name,
    ip,
    endpoint_ip,
    cidr,
    interface_address,
    service_name,
    config_key,
    domain_prefixed_path,
    driver_name,
    int_or_percent,
    at_most_all,
    not_zero,
    non_empty,
    named,
    namespaced,
    json_object,
    semantic_version,
    condition_reason,
    template_metadata,
);

/// The gate that rejects addresses which programs read in different ways (KEP-4858).
pub(super) const STRICT_ADDRESSES: &str = "StrictIPCIDRValidation";
pub(super) const HOST_BITS: &str = "must not have bits set beyond the prefix length";
/// The gate that lets a Service's name begin with a digit (KEP-5311).
pub(crate) const RELAXED_SERVICE_NAMES: &str = "RelaxedServiceNameValidation";

pub(super) const NOT_AN_IP: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
pub(super) const NEGATIVE: &str = "must be greater than or equal to 0";
/// Longest name of a CSI or DRA driver, in bytes.
const DRIVER_NAME_BYTES_MAX: usize = 63;

pub(super) fn dns_label(name: &Cursor<'_>) {
    name.problems_of(name.str(), name_rules::dns_label);
}

pub(super) fn dns_subdomain(name: &Cursor<'_>) {
    name.problems_of(name.str(), name_rules::dns_subdomain);
}

fn service_name(name: &Cursor<'_>) {
    if name.has_feature(RELAXED_SERVICE_NAMES) { dns_label(name) } else { dns_1035_label(name) }
}

fn dns_1035_label(name: &Cursor<'_>) {
    name.problems_of(name.str(), name_rules::dns_1035_label);
}

fn optional_label(name: &Cursor<'_>) {
    if !name.str().is_empty() {
        dns_label(name);
    }
}

pub(super) fn optional_subdomain(name: &Cursor<'_>) {
    if !name.str().is_empty() {
        dns_subdomain(name);
    }
}

pub(super) fn qualified_name(name: &Cursor<'_>) {
    name.problems_of(name.str(), name_rules::qualified_name);
}

fn lowercase_qualified_name(name: &Cursor<'_>) {
    name.problems_of(&name.str().to_lowercase(), name_rules::qualified_name);
}

fn fully_qualified_name(name: &Cursor<'_>) {
    if name.passes(dns_subdomain) && name.str().split('.').count() < 3 {
        name.invalid("should be a domain with at least three segments separated by dots");
    }
}

pub(super) fn label_value(value: &Cursor<'_>) {
    value.problems_of(value.str(), name_rules::label_value);
}

pub(super) fn labels(labels: &Cursor<'_>) {
    let Some(map) = labels.value.as_object() else { return };
    for error in validate_labels(map, &labels.path) {
        labels.report(|_| error);
    }
}

pub(super) fn annotations(annotations: &Cursor<'_>) {
    let Some(map) = annotations.value.as_object() else { return };
    for error in crate::metadata::validate_annotations(map, &annotations.path) {
        annotations.report(|_| error);
    }
}

/// The metadata of a template, from which only labels and annotations are copied.
fn template_metadata(template: &Cursor<'_>) {
    labels(&template.at("metadata.labels"));
    annotations(&template.at("metadata.annotations"));
    let fields = template.value["metadata"].as_object().into_iter().flat_map(|metadata| metadata.keys());
    for field in fields.filter(|field| !matches!(field.as_str(), "labels" | "annotations")) {
        template.at("metadata").at(field).forbidden("cannot be set");
    }
}

pub(super) fn label_requirement(requirement: &Cursor<'_>) {
    match (requirement.text("operator"), requirement.list("values").is_empty()) {
        ("In" | "NotIn", true) => {
            requirement.at("values").required("must be specified when `operator` is 'In' or 'NotIn'");
        }
        ("Exists" | "DoesNotExist", false) => {
            requirement.at("values").forbidden("may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
        }
        ("In" | "NotIn" | "Exists" | "DoesNotExist", _) => {}
        (operator, _) => requirement.at("operator").invalid_as(operator, "not a valid selector operator"),
    }
}

fn parsable_selector(selector: &Cursor<'_>) {
    if LabelSelector::from_object(selector.value).is_err() {
        selector.invalid_as(serde_json::Value::Null, "invalid label selector.");
    }
}

pub(super) fn path_segment(name: &Cursor<'_>) {
    name.problems_of(name.str(), path_segment_name);
}

pub(super) fn port(port: &Cursor<'_>) {
    if !(1..=65_535).contains(&port.int()) {
        port.invalid_as(port.int(), "must be between 1 and 65535, inclusive");
    }
}

pub(super) fn port_name(port: &Cursor<'_>) {
    let name = port.str();
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    for (is_wrong, problem) in [
        (name.len() > 15, "must be no more than 15 characters"),
        (
            name.is_empty() || !name.bytes().all(is_allowed),
            "must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)",
        ),
        (!name.bytes().any(|byte| byte.is_ascii_lowercase()), "must contain at least one letter (a-z)"),
        (name.contains("--"), "must not contain consecutive hyphens"),
        (name.starts_with('-') || name.ends_with('-'), "must not begin or end with a hyphen"),
    ] {
        if is_wrong {
            port.invalid(problem);
        }
    }
}

fn port_or_name(value: &Cursor<'_>) {
    if value.value.is_string() { port_name(value) } else { port(value) }
}

pub(super) fn ip(address: &Cursor<'_>) {
    match address.str().parse::<IpAddr>() {
        Err(_) => address.invalid_as(address.str(), NOT_AN_IP),
        Ok(parsed) if parsed != parsed.to_canonical() && address.has_feature(STRICT_ADDRESSES) => {
            address.invalid("must not be an IPv4-mapped IPv6 address");
        }
        Ok(_) => {}
    }
}

/// Loopback and link-local addresses lead somewhere else on every node.
pub(super) fn endpoint_ip(address: &Cursor<'_>) {
    if !address.passes(ip) {
        return;
    }
    let Ok(parsed) = address.str().parse::<IpAddr>().map(|parsed| parsed.to_canonical()) else { return };
    let (unicast, multicast) = match parsed {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[0] & 0xff0f == 0xff02),
    };

    if parsed.is_unspecified() {
        address.invalid(format!("may not be unspecified ({})", address.str()));
    } else if parsed.is_loopback() {
        address.invalid("may not be in the loopback range (127.0.0.0/8, ::1/128)");
    } else if unicast {
        address.invalid("may not be in the link-local range (169.254.0.0/16, fe80::/10)");
    } else if multicast {
        address.invalid("may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)");
    }
}

pub(super) fn cidr(range: &Cursor<'_>) {
    cidr_in(range, range.str());
}

/// Checks a CIDR that is `place`, or a part of it.
pub(super) fn cidr_in(place: &Cursor<'_>, range: &str) {
    place.problems_of(range, cidr_problems);

    let Ok(parsed) = range.parse::<IpNet>() else { return };
    if !place.has_feature(STRICT_ADDRESSES) {
        return;
    }
    if parsed.addr() != parsed.addr().to_canonical() {
        place.invalid_as(range, "must not have an IPv4-mapped IPv6 address");
    } else if parsed != parsed.trunc() {
        place.invalid_as(range, HOST_BITS);
    }
}

/// An address with the prefix length of its network.
fn interface_address(address: &Cursor<'_>) {
    address.problems_of(address.str(), cidr_problems);
}

fn cidr_problems(range: &str) -> Vec<String> {
    let problem = |_| "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)".to_owned();
    Vec::from_iter(range.parse::<IpNet>().err().map(problem))
}

/// Whether addresses or CIDRs are at most one of each IP family.
pub(super) fn is_one_per_family(addresses: &[&str]) -> bool {
    match addresses {
        [] | [_] => true,
        [first, second] => first.contains(':') != second.contains(':'),
        _ => false,
    }
}

fn config_key(key: &Cursor<'_>) {
    key.problems_of(key.str(), config_key_problems);
}

/// A key of a ConfigMap or Secret becomes a file name.
pub(super) fn config_key_problems(key: &str) -> Vec<String> {
    const FORM: &str = "a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  \
                        or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')";
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let problems = [
        (key.len() > name_rules::DNS_SUBDOMAIN_BYTES_MAX, "must be no more than 253 characters"),
        (key.is_empty() || !key.bytes().all(is_allowed), FORM),
        (key == ".", "must not be '.'"),
        (key == "..", "must not be '..'"),
        (key != ".." && key.starts_with(".."), "must not start with '..'"),
    ];
    problems.into_iter().filter(|(is_wrong, _)| *is_wrong).map(|(_, problem)| problem.to_owned()).collect()
}

fn domain_prefixed_path(value: &Cursor<'_>) {
    value.require(|value| match value.str().split_once('/') {
        Some((domain, rest)) if !domain.is_empty() && !rest.is_empty() => {
            value.problems_of(domain, name_rules::dns_subdomain);
            if !rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte)) {
                value
                    .invalid_as(rest, r"Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')");
            }
        }
        _ => value.invalid("must be a domain-prefixed path (such as \"acme.io/foo\")"),
    });
}

pub(super) fn driver_name(name: &Cursor<'_>) {
    if name.str().len() > DRIVER_NAME_BYTES_MAX {
        name.too_long(DRIVER_NAME_BYTES_MAX);
    }
    name.problems(name_rules::dns_subdomain(&name.str().to_lowercase()));
}

/// The percentage of a string of the form `N%`.
fn percent(value: &Cursor<'_>) -> Option<i64> {
    let digits = value.value.as_str()?.strip_suffix('%')?;
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(i64::MAX))
}

/// The number of an integer or a percentage; 0 for anything else.
pub(super) fn int_or_percent_value(value: &Cursor<'_>) -> i64 {
    percent(value).unwrap_or_else(|| value.int())
}

fn int_or_percent(value: &Cursor<'_>) {
    if value.value.is_string() && percent(value).is_none() {
        value.invalid(
            "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex \
             used for validation is '[0-9]+%')",
        );
    } else if value.int() < 0 {
        value.invalid(NEGATIVE);
    }
}

fn at_most_all(value: &Cursor<'_>) {
    if percent(value).is_some_and(|percent| percent > 100) {
        value.invalid("must not be greater than 100%");
    }
}

fn not_zero(value: &Cursor<'_>) {
    if int_or_percent_value(value) == 0 {
        value.invalid("cannot be 0");
    }
}

fn non_empty(value: &Cursor<'_>) {
    if value.str().is_empty() {
        value.invalid("cannot be an empty string");
    }
}

fn named(reference: &Cursor<'_>) {
    reference.at("name").require(|_| {});
}

fn namespaced(reference: &Cursor<'_>) {
    reference.at("namespace").require(|_| {});
}

fn json_object(value: &Cursor<'_>) {
    if !value.value.is_object() {
        value.required("data must be a valid JSON object");
    }
}

fn semantic_version(version: &Cursor<'_>) {
    let text = version.str();
    let (core, suffix) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
    let is_number = |part: &str| part.parse::<u64>().is_ok_and(|number| number.to_string() == part);
    let is_identifier = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    let suffix_fits = suffix.is_empty() || suffix[1..].split(['.', '+']).all(is_identifier);
    if core.split('.').count() != 3 || !core.split('.').all(is_number) || !suffix_fits {
        version.invalid("must be a string compatible with semver.org spec 2.0.0");
    }
}

fn condition_reason(reason: &Cursor<'_>) {
    let text = reason.str();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_,:".contains(&byte);
    if !text.starts_with(|c: char| c.is_ascii_alphabetic())
        || text.ends_with([',', ':'])
        || !text.bytes().all(is_allowed)
    {
        reason.invalid(
            "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric \
             characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  \
             or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is \
             '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')",
        );
    }
}

/// Whether a name is a C identifier, as CEL variables and device attributes must be.
pub(super) fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}
