//! FlowSchemas and PriorityLevelConfigurations (kubernetes `pkg/apis/flowcontrol/validation`).

use xebec_api::{meta, name_rules};

use super::admission_registration::lone_wildcard;
use super::cursor::Cursor;
use super::formats;

checks!(
    flow_rule,
    flow_subject,
    subdomain_or_wildcard,
    flow_verbs,
    flow_resource_rule,
    flow_namespace,
    non_resource_url,
    priority_level,
    limit_response,
    hand_size,
);

const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];
/// Bits of a flow's hash that shuffle sharding may consume.
const HASH_BITS_MAX: f64 = 60.0;

fn flow_rule(rule: &Cursor<'_>) {
    if !rule.has("resourceRules") && !rule.has("nonResourceRules") {
        rule.required("at least one of resourceRules and nonResourceRules has to be non-empty");
    }
}

fn flow_subject(subject: &Cursor<'_>) {
    const KINDS: [(&str, &str); 3] = [("ServiceAccount", "serviceAccount"), ("User", "user"), ("Group", "group")];
    let wanted = subject.text("kind");
    if !KINDS.iter().any(|(kind, _)| *kind == wanted) {
        return;
    }

    for (kind, name) in KINDS {
        match (kind == wanted, subject.get(name)) {
            (true, Some(field)) => field.validate_as(&format!("flowcontrol.v1.{kind}Subject")),
            (true, None) => subject.at(name).required(format!("{name} is required when subject kind is '{kind}'")),
            (false, Some(field)) => field.forbidden(format!("{name} is forbidden when subject kind is not '{kind}'")),
            (false, None) => {}
        }
    }
}

fn subdomain_or_wildcard(name: &Cursor<'_>) {
    if name.str() != "*" {
        formats::dns_subdomain(name);
    }
}

fn flow_verbs(rule: &Cursor<'_>) {
    let verbs = rule.texts("verbs");
    lone_wildcard(rule, "verbs", "verbs");
    lone_wildcard(rule, "nonResourceURLs", "non-resource URLs");
    if !verbs.contains(&"*") && !verbs.iter().all(|verb| VERBS.contains(verb)) {
        rule.at("verbs").unsupported(&VERBS);
    }
}

fn flow_resource_rule(rule: &Cursor<'_>) {
    flow_verbs(rule);
    for (field, noun) in [("apiGroups", "api groups"), ("resources", "resources"), ("namespaces", "namespaces")] {
        lone_wildcard(rule, field, noun);
    }
    if rule.list("namespaces").is_empty() && !rule.is_true("clusterScope") {
        rule.at("namespaces").required("resource rules that are not cluster scoped must supply at least one namespace");
    }
}

fn flow_namespace(namespace: &Cursor<'_>) {
    if namespace.str() == "*" {
        return;
    }

    for why in name_rules::dns_label(namespace.str()) {
        namespace.invalid(format!("each member of this list must be '*' or a DNS-1123 label; {why}"));
    }
}

fn non_resource_url(url: &Cursor<'_>) {
    url.invalid(match url.str() {
        "" => "must not be empty",
        "*" => return,
        path if !path.starts_with('/') => "must start with slash",
        path if path.contains(' ') => "must not contain white-space",
        path if path.contains("//") => "must not contain double slash",
        path if path.strip_suffix("/*").unwrap_or(path).contains('*') => "wildcard can only do suffix matching",
        _ => return,
    });
}

fn priority_level(level: &Cursor<'_>) {
    let spec = level.at("spec");
    if (meta::name(level.value) == "exempt") != (spec.text("type") == "Exempt") {
        spec.at("type").invalid("must be 'Exempt' if and only if `name` is 'exempt'");
    }

    match spec.text("type") {
        "Exempt" => {
            if let Some(limited) = spec.get("limited") {
                limited.forbidden(detail(level, "must be nil if the type is not Limited"));
            }
            spec.at("exempt").validate_as("flowcontrol.v1.ExemptPriorityLevelConfiguration");
        }
        "Limited" => {
            if let Some(exempt) = spec.get("exempt") {
                exempt.forbidden(detail(level, "must be nil if the type is Limited"));
            }
            match spec.get("limited") {
                Some(limited) => limited.validate_as("flowcontrol.v1.LimitedPriorityLevelConfiguration"),
                None => spec.at("limited").required(detail(level, "must not be empty when type is Limited")),
            }
        }
        _ => {}
    }
}

/// From 1.37 upstream generates the checks of these unions, whose errors have no detail.
fn detail(cursor: &Cursor<'_>, text: &'static str) -> &'static str {
    if cursor.is_since(37) { "" } else { text }
}

fn limit_response(response: &Cursor<'_>) {
    match (response.text("type"), response.get("queuing")) {
        ("Reject", Some(queuing)) => {
            queuing.forbidden(detail(response, "must be nil if limited.limitResponse.type is not Limited"))
        }
        ("Queue", Some(queuing)) => queuing.validate_as("flowcontrol.v1.QueuingConfiguration"),
        ("Queue", None) => response
            .at("queuing")
            .required(detail(response, "must not be empty if limited.limitResponse.type is Limited")),
        _ => {}
    }
}

fn hand_size(queuing: &Cursor<'_>) {
    let hand = queuing.at("handSize");
    let queues = queuing.number("queues").unwrap_or(0);
    if hand.int() > queues.max(0) {
        hand.invalid(format!("should not be greater than queues ({queues})"));
    } else if hand.int() > 0 && ((queues as f64).log2() * hand.int() as f64).ceil() > HASH_BITS_MAX {
        hand.invalid(format!(
            "required entropy bits of deckSize {queues} and handSize {} should not be greater than {HASH_BITS_MAX}",
            hand.int()
        ));
    }
}
