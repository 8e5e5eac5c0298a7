//! Defaults and validation of APIServices (kube-aggregator `pkg/apis/apiregistration/validation`).

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{meta, name_rules};

use super::availability::Availability;
use crate::context::RequestContext;
use crate::registry::{Strategy, path_segment_name};

/// The core group's APIService is named `v1.`, which is no DNS name.
pub(crate) const API_SERVICE: Strategy = Strategy {
    name: path_segment_name,
    default,
    prepare_create,
    validate,
    validate_status_update,
    unconditional_update: false,
    ..Strategy::DEFAULT
};

fn default(object: &mut Value) {
    if object["spec"]["service"].is_object() && object["spec"]["service"]["port"].is_null() {
        meta::set(object, &["spec", "service", "port"], 443.into());
    }
}

fn prepare_create(object: &mut Value, ctx: &RequestContext) {
    if !object["spec"]["service"].is_object() {
        Availability::local().record(object, &ctx.now_text());
    }
}

fn validate(object: &Value) -> Vec<Error> {
    let (spec, path) = (&object["spec"], Path::new("spec"));
    let mut errors = crate::validate::api_service(object);
    let (group, version) = (meta::str_at(spec, &["group"]), meta::str_at(spec, &["version"]));
    let mut invalid = |field: &str, value: &str, problems: Vec<String>| {
        errors.extend(problems.into_iter().map(|why| Error::invalid(&path.child(field), value, why)));
    };
    invalid("version", version, name_rules::dns_1035_label(version));
    if !group.is_empty() {
        invalid("group", group, name_rules::dns_subdomain(group));
    } else if version != "v1" {
        errors.push(Error::required(
            &path.child("group"),
            "only v1 may have an empty group and it better be legacy kube",
        ));
    }
    errors.extend(destination(spec, &path));
    errors
}

fn destination(spec: &Value, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    let has_ca_bundle = !meta::str_at(spec, &["caBundle"]).is_empty();
    let (is_insecure, insecure_path) =
        (meta::bool_at(spec, &["insecureSkipTLSVerify"]), path.child("insecureSkipTLSVerify"));
    let (service, at) = (&spec["service"], path.child("service"));
    if !service.is_object() {
        if has_ca_bundle {
            errors.push(Error::invalid(&path.child("caBundle"), "", "local APIs may not have a caBundle"));
        }
        if is_insecure {
            errors.push(Error::invalid(&insecure_path, true, "local APIs may not have insecureSkipTLSVerify"));
        }
        return errors;
    }
    let missing = ["namespace", "name"].into_iter().filter(|key| meta::str_at(service, &[key]).is_empty());
    errors.extend(missing.map(|key| Error::required(&at.child(key), "")));
    if let Some(port) = meta::i64_at(service, &["port"]).filter(|port| !(1..=65_535).contains(port)) {
        errors.push(Error::invalid(
            &at.child("port"),
            port,
            "port is not valid: must be between 1 and 65535, inclusive",
        ));
    }
    if is_insecure && has_ca_bundle {
        errors.push(Error::invalid(&insecure_path, true, "may not be true if caBundle is present"));
    }
    if !super::registration::may_be_remote(meta::str_at(spec, &["group"])) {
        errors.push(Error::forbidden(&at, "the core group and apiregistration.k8s.io are always served locally"));
    }
    errors
}

fn validate_status_update(new: &Value, _old: &Value) -> Vec<Error> {
    const STATUSES: [&str; 3] = ["True", "False", "Unknown"];
    let conditions = meta::list_at(new, &["status", "conditions"]).iter();
    let statuses = conditions.map(|condition| meta::str_at(condition, &["status"])).enumerate();
    let path = |index| Path::new("status.conditions").index(index).child("status");
    let unknown = statuses.filter(|(_, status)| !STATUSES.contains(status));
    unknown.map(|(index, status)| Error::not_supported(&path(index), status, &STATUSES)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_api_service_is_local_or_names_a_service_and_one_way_to_trust_it() {
        let service = json!({"namespace": "n", "name": "s"});
        for (group, mut spec, expected) in [
            ("", json!({}), &[][..]),
            ("e.com", json!({"service": service, "caBundle": "eA=="}), &[]),
            ("E.com", json!({}), &["spec.group"]),
            (
                "e.com",
                json!({"caBundle": "eA==", "insecureSkipTLSVerify": true}),
                &["spec.caBundle", "spec.insecureSkipTLSVerify"],
            ),
            ("e.com", json!({"service": {"name": "s", "port": 0}}), &["spec.service.namespace", "spec.service.port"]),
            (
                "e.com",
                json!({"service": service, "caBundle": "eA==", "insecureSkipTLSVerify": true}),
                &["spec.insecureSkipTLSVerify"],
            ),
            ("apiregistration.k8s.io", json!({"service": service}), &["spec.service"]),
        ] {
            (spec["group"], spec["version"]) = (json!(group), json!("v1"));
            (spec["groupPriorityMinimum"], spec["versionPriority"]) = (json!(1), json!(1));
            let errors = validate(&json!({"metadata": {"name": format!("v1.{group}")}, "spec": spec}));
            assert_eq!(errors.iter().map(|error| error.field.as_str()).collect::<Vec<_>>(), expected, "{spec}");
        }
    }
}
