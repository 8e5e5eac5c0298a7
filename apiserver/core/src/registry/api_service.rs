//! The strategy of APIServices. Upstream's validation rules for them are in `validate`.

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::meta;

use super::Strategy;
use crate::aggregation::availability::Availability;
use crate::aggregation::registration::may_be_remote;
use crate::context::RequestContext;
use crate::metadata::path_segment_name;

/// The core group's APIService is named `v1.`, which is no DNS name.
pub(super) const API_SERVICE: Strategy = Strategy {
    name: path_segment_name,
    default: crate::defaults::api_service,
    prepare_create,
    validate,
    ..super::strategies::LIKE_CUSTOM
};

fn prepare_create(object: &mut Value, ctx: &RequestContext) {
    if !object["spec"]["service"].is_object() {
        Availability::local().record(object, &ctx.now_text());
    }
}

fn validate(object: &Value) -> Vec<Error> {
    let mut errors = crate::validate::object(object);
    let spec = &object["spec"];
    if spec["service"].is_object() && !may_be_remote(meta::str_at(spec, &["group"])) {
        let why = "the core group and apiregistration.k8s.io are always served locally";
        errors.push(Error::forbidden(&Path::new("spec.service"), why));
    }
    errors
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
            let errors = validate(&json!({
                "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
                "metadata": {"name": format!("v1.{group}")}, "spec": spec,
            }));
            let mut fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
            fields.sort_unstable();
            assert_eq!(fields, expected, "{spec}");
        }
    }
}
