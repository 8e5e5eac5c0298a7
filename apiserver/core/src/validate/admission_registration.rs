//! Webhook configurations, admission policies and APIServices (kubernetes `pkg/apis/admissionregistration/validation`,
//! kube-aggregator `pkg/apis/apiregistration/validation`).

use std::collections::HashSet;

use base64::Engine as _;
use xebec_api::{meta, name_rules};

use super::cursor::Cursor;
use super::formats;

checks!(
    static_name,
    review_versions,
    client_config,
    service_path,
    admission_rule,
    validating_policy,
    validation_actions,
    resource_rules,
    single_line,
    cel_identifier,
    group_version,
    kind_name,
    param_ref,
    not_found_action,
    mutation,
    api_service,
);

/// Why a webhook configuration, policy or binding should not have this name (KEP-5793).
pub(crate) fn reserved_name_problem(name: &str) -> Option<String> {
    const SUFFIX: &str = ".static.k8s.io";
    let why = "are reserved for static manifest-based configurations and cannot be managed via the API";
    name.ends_with(SUFFIX).then(|| format!("names ending with {SUFFIX:?} {why}"))
}

fn static_name(object: &Cursor<'_>) {
    let name = object.at("metadata.name");
    if name.is_since(37)
        && let Some(problem) = reserved_name_problem(name.str())
    {
        name.invalid(problem);
    }
}

fn review_versions(webhook: &Cursor<'_>) {
    let versions = webhook.at("admissionReviewVersions");
    let mut seen = HashSet::new();
    for version in versions.items() {
        if !seen.insert(version.str()) {
            version.invalid("duplicate version");
        }
    }

    if !seen.is_empty() && !seen.contains("v1") && !seen.contains("v1beta1") {
        versions.invalid("must include at least one of v1, v1beta1");
    }
}

fn client_config(config: &Cursor<'_>) {
    match (config.get("url"), config.get("service")) {
        (Some(url), None) => webhook_url(&url),
        (None, Some(service)) => service.validate_as("admissionregistration.v1.ServiceReference"),
        _ => config.required("exactly one of url or service is required"),
    }
}

fn webhook_url(url: &Cursor<'_>) {
    let invalid = |part: &str, why: &str| url.invalid_as(part, format!("{why}; desired format: https://host[/path]"));

    let (rest, fragment) = url.str().split_once('#').unwrap_or((url.str(), ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, authority) =
        rest.split_once("://").map_or(("", ""), |(s, rest)| (s, rest.split('/').next().unwrap_or("")));
    let host = authority.rsplit('@').next().unwrap_or(authority);
    let port = host.rsplit(']').next().and_then(|end| end.split_once(':')).map_or("", |(_, port)| port);

    if url.str().contains(char::is_control) || host.contains(' ') || !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return url.required("url must be a valid URL; desired format: https://host[/path]");
    }
    if !scheme.eq_ignore_ascii_case("https") {
        invalid(scheme, "'https' is the only allowed URL scheme");
    }
    if host.is_empty() {
        invalid("", "host must be specified");
    }

    // The user information may hold a password, which stays out of the error.
    for (is_present, shown, why) in [
        (authority.contains('@'), "<value omitted>", "user information is not permitted in the URL"),
        (!fragment.is_empty(), fragment, "fragments are not permitted in the URL"),
        (!query.is_empty(), query, "query parameters are not permitted in the URL"),
    ] {
        if is_present {
            url.invalid_as(shown, why);
        }
    }
}

fn service_path(path: &Cursor<'_>) {
    if matches!(path.str(), "" | "/") {
        return;
    }
    if !path.str().starts_with('/') {
        path.invalid("must start with a '/'");
    }

    let segments = path.str().get(1..).unwrap_or("");
    for (index, segment) in segments.strip_suffix('/').unwrap_or(segments).split('/').enumerate() {
        if segment.is_empty() {
            path.invalid(format!("segment[{index}] may not be empty"));
        } else {
            for why in name_rules::dns_subdomain(segment) {
                path.invalid(format!("segment[{index}]: {why}"));
            }
        }
    }
}

/// Reports a list that has `*` beside other items.
pub(super) fn lone_wildcard(rule: &Cursor<'_>, field: &str, noun: &str) {
    if rule.list(field).len() > 1 && rule.texts(field).contains(&"*") {
        rule.at(field).invalid(format!("if '*' is present, must not specify other {noun}"));
    }
}

fn admission_rule(rule: &Cursor<'_>) {
    for (field, noun) in [("operations", "operations"), ("apiGroups", "API groups"), ("apiVersions", "API versions")] {
        lone_wildcard(rule, field, noun);
    }
    for item in rule.each("apiVersions").chain(rule.each("resources")) {
        item.require(|_| {});
    }

    let mut seen = HashSet::new();
    for resource in rule.each("resources") {
        if let Some((parent, subresource)) = resource.str().split_once('/') {
            for wildcard in [format!("{parent}/*"), format!("*/{subresource}")] {
                if seen.contains(wildcard.as_str()) {
                    resource.invalid(format!("if '{wildcard}' is present, must not specify {}", resource.str()));
                }
            }
        }
        seen.insert(resource.str());
    }

    if seen.contains("*/*") && rule.list("resources").len() > 1 {
        rule.at("resources").invalid("if '*/*' is present, must not specify other resources");
    }
    if seen.contains("*") && seen.iter().any(|resource| !resource.contains(['/', '*'])) {
        rule.at("resources").invalid("if '*' is present, must not specify other resources without subresources");
    }
}

fn resource_rules(constraints: &Cursor<'_>) {
    if !constraints.has("resourceRules") {
        constraints.at("resourceRules").required("");
    }
}

fn validating_policy(policy: &Cursor<'_>) {
    if !policy.has("spec.validations") && !policy.has("spec.auditAnnotations") {
        for field in ["spec.validations", "spec.auditAnnotations"] {
            policy.at(field).required("validations or auditAnnotations must contain at least one item");
        }
    }
    for key in policy.each("spec.auditAnnotations").map(|annotation| annotation.at("key")) {
        match meta::name(policy.value) {
            "" => key.invalid("requires metadata.name be non-empty"),
            name => key.problems_of(&format!("{name}/{}", key.str()), name_rules::qualified_name),
        }
    }
}

fn validation_actions(spec: &Cursor<'_>) {
    let actions = spec.texts("validationActions");
    if actions.contains(&"Deny") && actions.contains(&"Warn") {
        spec.at("validationActions").invalid(
            "must not contain both Deny and Warn (repeating the same validation failure information in the API \
             response and headers serves no purpose)",
        );
    }
}

fn single_line(message: &Cursor<'_>) {
    match message.str().trim() {
        "" => message.invalid("message must be non-empty if specified"),
        text if text.contains(['\n', '\r']) => message.invalid("message must not contain line breaks"),
        _ => {}
    }
}

fn cel_identifier(name: &Cursor<'_>) {
    if !formats::is_identifier(name.str()) {
        name.invalid("must be a valid CEL identifier");
    }
}

fn group_version(field: &Cursor<'_>) {
    let (group, version) = field.str().split_once('/').unwrap_or(("", field.str()));
    if !group.is_empty() {
        field.problems_of(group, name_rules::dns_subdomain);
    }
    let problems = name_rules::dns_1035_label(version);
    if !problems.is_empty() {
        field.invalid_as(version, problems.join(","));
    }
}

fn kind_name(kind: &Cursor<'_>) {
    let problems = name_rules::dns_1035_label(&kind.str().to_lowercase());
    if !problems.is_empty() {
        kind.invalid(format!("may have mixed case, but should otherwise match: {}", problems.join(",")));
    }
}

fn param_ref(reference: &Cursor<'_>) {
    match (reference.get("name"), reference.get("selector")) {
        (None, None) => reference.required("one of name or selector must be specified"),
        (Some(name), Some(selector)) => {
            for field in [name, selector] {
                field.forbidden("name and selector are mutually exclusive");
            }
        }
        _ => {}
    }
}

fn not_found_action(action: &Cursor<'_>) {
    action.require(|action| action.one_of(&["Deny", "Allow"]));
}

fn mutation(mutation: &Cursor<'_>) {
    let kind = mutation.text("patchType");
    let (own, other) = match kind {
        "JSONPatch" => ("jsonPatch", "applyConfiguration"),
        "ApplyConfiguration" => ("applyConfiguration", "jsonPatch"),
        _ => return,
    };

    if !mutation.has(own) {
        mutation.at(own).required(format!("must be specified when patchType is {kind}"));
    }
    if mutation.has(other) {
        mutation
            .at(other)
            .invalid_as(format!("{{{other}}}"), format!("must not be specified when patchType is {kind}"));
    }
}

/// An APIService is named for the version that it serves.
fn api_service(service: &Cursor<'_>) {
    let spec = service.at("spec");
    let wanted = format!("{}.{}", spec.text("version"), spec.text("group"));
    for name in ["metadata.generateName", "metadata.name"].into_iter().filter_map(|path| service.get(path)) {
        if name.str() != wanted {
            name.invalid(format!("must be `spec.version+\".\"+spec.group`: {wanted:?}"));
        }
    }

    if !spec.has("group") && spec.text("version") != "v1" {
        spec.at("group").required("only v1 may have an empty group and it better be legacy kube");
    }
    formats::optional_subdomain(&spec.at("group"));

    let skips = spec.get("insecureSkipTLSVerify");
    if spec.has("service") {
        if spec.has("caBundle")
            && let Some(skips) = &skips
        {
            skips.invalid("may not be true if caBundle is present");
        }
        return;
    }

    if let Some(skips) = &skips {
        skips.invalid("local APIServices may not have insecureSkipTLSVerify");
    }
    if let Some(bundle) = spec.get("caBundle") {
        let bytes = base64::engine::general_purpose::STANDARD.decode(bundle.str()).map_or(0, |bytes| bytes.len());
        bundle.invalid_as(format!("{bytes} bytes"), "local APIServices may not have a caBundle");
    }
}
