//! `spec.conversion` of a CRD. Field paths are those of upstream's internal type, which its errors name.

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{meta, name_rules};

use crate::custom::REVIEW_VERSIONS;

/// Errors after which the rest of a service path is not checked. Each one quotes the whole path.
const SERVICE_ERRORS_MAX: usize = 10;

fn problems(path: &Path, value: &str, problems: Vec<String>) -> Vec<Error> {
    problems.into_iter().map(|problem| Error::invalid(path, value, problem)).collect()
}

/// Validates `spec.conversion`.
pub(super) fn conversion(conversion: &Value, path: &Path) -> Vec<Error> {
    if conversion.is_null() {
        return Vec::new();
    }

    let mut errors = match meta::str_at(conversion, &["strategy"]) {
        "None" | "Webhook" => Vec::new(),
        "" => vec![Error::required(&path.child("strategy"), "")],
        other => vec![Error::not_supported(&path.child("strategy"), other, &["None", "Webhook"])],
    };

    let webhook = &conversion["webhook"];
    let at = path.child("webhookClientConfig");
    if meta::str_at(conversion, &["strategy"]) != "Webhook" {
        for (field, at) in [("clientConfig", at), ("conversionReviewVersions", path.child("conversionReviewVersions"))]
        {
            if !webhook[field].is_null() && webhook[field].as_array().is_none_or(|versions| !versions.is_empty()) {
                errors.push(Error::forbidden(&at, "should not be set when strategy is not set to Webhook"));
            }
        }
        return errors;
    }

    errors.extend(client_config(&webhook["clientConfig"], &at));
    errors.extend(review_versions(webhook, &path.child("conversionReviewVersions")));
    errors
}

fn client_config(config: &Value, path: &Path) -> Vec<Error> {
    match (config["url"].as_str(), config["service"].is_object()) {
        _ if config.is_null() => vec![Error::required(path, "required when strategy is set to Webhook")],
        (Some(given), false) => url(given, &path.child("url")),
        (None, true) => service(&config["service"], &path.child("service")),
        _ => vec![Error::required(path, "exactly one of url or service is required")],
    }
}

fn url(given: &str, path: &Path) -> Vec<Error> {
    const FORM: &str = "; desired format: https://host[/path]";
    let (scheme, rest) = given.split_once("://").unwrap_or(("", given));
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let checks = [
        (scheme != "https", format!("'https' is the only allowed URL scheme{FORM}")),
        (authority.is_empty(), format!("host must be specified{FORM}")),
        (given.contains(|c: char| c.is_whitespace() || c.is_control()), format!("url must be a valid URL{FORM}")),
        (authority.contains('@'), "user information is not permitted in the URL".into()),
        (rest.contains('#'), "fragments are not permitted in the URL".into()),
        (rest.contains('?'), "query parameters are not permitted in the URL".into()),
    ];
    problems(path, given, checks.into_iter().filter(|(fails, _)| *fails).map(|(_, why)| why).collect())
}

fn service(service: &Value, path: &Path) -> Vec<Error> {
    let missing = ["name", "namespace"].into_iter().filter(|key| meta::str_at(service, &[key]).is_empty());
    let mut errors: Vec<Error> = missing.map(|key| Error::required(&path.child(key), "")).collect();
    if let Some(port) = meta::i64_at(service, &["port"]).filter(|port| !(1..=65_535).contains(port)) {
        errors.push(Error::invalid(&path.child("port"), port, "must be between 1 and 65535, inclusive"));
    }

    let given = meta::str_at(service, &["path"]);
    let at = path.child("path");
    if matches!(given, "" | "/") {
        return errors;
    }
    if !given.starts_with('/') {
        errors.push(Error::invalid(&at, given, "must start with a '/'"));
    }

    let inner = given.strip_prefix('/').unwrap_or(given);
    for (index, segment) in inner.strip_suffix('/').unwrap_or(inner).split('/').enumerate() {
        let found = match segment {
            "" => vec![format!("segment[{index}] may not be empty")],
            _ => name_rules::dns_subdomain(segment).iter().map(|why| format!("segment[{index}]: {why}")).collect(),
        };
        errors.extend(problems(&at, given, found));
        if errors.len() >= SERVICE_ERRORS_MAX {
            break;
        }
    }
    errors
}

fn review_versions(webhook: &Value, path: &Path) -> Vec<Error> {
    let versions = meta::list_at(webhook, &["conversionReviewVersions"]);
    if versions.is_empty() {
        return vec![Error::required(path, "")];
    }

    let mut errors = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    for (index, version) in versions.iter().map(|version| version.as_str().unwrap_or_default()).enumerate() {
        let found =
            if seen.insert(version) { name_rules::dns_1035_label(version) } else { vec!["duplicate version".into()] };
        errors.extend(problems(&path.index(index), version, found));
    }

    if !REVIEW_VERSIONS.iter().any(|known| seen.contains(known)) {
        let why = format!("must include at least one of {}", REVIEW_VERSIONS.join(", "));
        errors.push(Error::invalid(path, versions.to_vec(), why));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_webhook_needs_one_https_destination_and_a_known_review_version() {
        let service = json!({"namespace": "n", "name": "s", "path": "/convert/"});
        let url = ["c.webhookClientConfig.url"];

        for (config, versions, expected) in [
            (json!({"url": "https://e.com:8443/convert"}), json!(["v1"]), &[][..]),
            (json!({"service": service}), json!(["v2", "v1beta1"]), &[]),
            (json!(null), json!([]), &["c.webhookClientConfig", "c.conversionReviewVersions"]),
            (json!({"url": "https://e.com", "service": service}), json!(["v1"]), &["c.webhookClientConfig"]),
            (json!({"url": "http://e.com"}), json!(["v1"]), &url),
            (json!({"url": "https://me@e.com"}), json!(["v1"]), &url),
            (json!({"url": "https://e.com/?a=b"}), json!(["v1"]), &url),
            (
                json!({"service": {"namespace": "n", "port": 0, "path": "/a//b"}}),
                json!(["v1"]),
                &[
                    "c.webhookClientConfig.service.name",
                    "c.webhookClientConfig.service.port",
                    "c.webhookClientConfig.service.path",
                ],
            ),
            (
                json!({"service": service}),
                json!(["v2", "v2"]),
                &["c.conversionReviewVersions[1]", "c.conversionReviewVersions"],
            ),
        ] {
            let given = json!({"strategy": "Webhook", "webhook": {"clientConfig": config, "conversionReviewVersions": versions}});
            let errors = conversion(&given, &Path::new("c"));
            assert_eq!(errors.iter().map(|error| error.field.as_str()).collect::<Vec<_>>(), expected, "{given}");
        }
    }

    #[test]
    fn the_errors_of_a_service_path_are_bounded() {
        let given = json!({"namespace": "n", "name": "s", "path": "/".repeat(100)});
        assert_eq!(service(&given, &Path::new("c")).len(), SERVICE_ERRORS_MAX);
    }
}
