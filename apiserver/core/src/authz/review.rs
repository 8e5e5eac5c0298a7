//! The `spec` of a SubjectAccessReview that a client sends: its validation, and what it asks.

use super::AccessRequest;
use crate::User;
use crate::rbac::Attributes;
use serde_json::{Value, json};
use xebec_api::field::{Error, Path};
use xebec_api::meta;
use xebec_api::selector::{FieldSelector, LabelSelector};

/// Validates a `spec`. `has_subject` is false for a SelfSubjectAccessReview.
pub fn validate_review(spec: &Value, has_subject: bool) -> Vec<Error> {
    let path = Path::new("spec");
    let mut errors = Vec::new();
    match (spec["resourceAttributes"].is_object(), spec["nonResourceAttributes"].is_object()) {
        (true, true) => errors.push(Error::invalid(
            &path.child("nonResourceAttributes"),
            spec["nonResourceAttributes"].clone(),
            "cannot be specified in combination with resourceAttributes",
        )),
        (false, false) => errors.push(Error::invalid(
            &path.child("resourceAttributes"),
            Value::Null,
            "exactly one of nonResourceAttributes or resourceAttributes must be specified",
        )),
        _ => {}
    }

    if has_subject && meta::str_at(spec, &["user"]).is_empty() && meta::list_at(spec, &["groups"]).is_empty() {
        errors.push(Error::invalid(&path.child("user"), "", "at least one of user or group must be specified"));
    }

    for name in ["fieldSelector", "labelSelector"] {
        let selector = &spec["resourceAttributes"][name];
        if selector.is_object() {
            validate_selector(selector, &path.child("resourceAttributes").child(name), &mut errors);
        }
    }
    errors
}

/// Unknown operators pass: a newer client may send them, and they are skipped.
fn validate_selector(selector: &Value, path: &Path, errors: &mut Vec<Error>) {
    let raw = meta::str_at(selector, &["rawSelector"]);
    let requirements = meta::list_at(selector, &["requirements"]);
    if !raw.is_empty() && !requirements.is_empty() {
        let detail = "may not specified at the same time as requirements";
        errors.push(Error::invalid(&path.child("rawSelector"), raw, detail));
    }
    if raw.is_empty() && requirements.is_empty() {
        let detail = format!("when {path} is specified, requirements or rawSelector is required");
        errors.push(Error::required(&path.child("requirements"), detail));
    }

    for (index, requirement) in requirements.iter().enumerate() {
        let field = |name: &str| path.child("requirements").index(index).child(name);
        if meta::str_at(requirement, &["key"]).is_empty() {
            errors.push(Error::required(&field("key"), "must be specified"));
        }
        match (meta::str_at(requirement, &["operator"]), meta::list_at(requirement, &["values"])) {
            ("In" | "NotIn", []) => {
                errors.push(Error::required(&field("values"), "must be specified when `operator` is 'In' or 'NotIn'"));
            }
            ("Exists" | "DoesNotExist", [_, ..]) => {
                let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
                errors.push(Error::forbidden(&field("values"), detail));
            }
            _ => {}
        }
    }
}

/// What a valid `spec` asks for `user`, and a message for each selector that had to be skipped in whole or in part.
pub fn read_review<'a>(spec: &'a Value, user: &'a User) -> (AccessRequest<'a>, Vec<String>) {
    let resource = &spec["resourceAttributes"];
    if !resource.is_object() {
        let at = |field: &str| meta::str_at(spec, &["nonResourceAttributes", field]);
        let attributes = Attributes::of_resource(user, at("verb"), "", "", "", "");
        return (Attributes { resource_request: false, path: at("path"), ..attributes }.into(), Vec::new());
    }

    let at = |field: &str| meta::str_at(resource, &[field]);
    let attributes =
        Attributes::of_resource(user, at("verb"), at("group"), at("resource"), at("namespace"), at("name"));

    let mut skipped = Vec::new();
    let mut text = |name: &str, convert: fn(&Value) -> Option<String>, is_valid: fn(&str) -> bool| {
        let raw = Some(meta::str_at(resource, &[name, "rawSelector"])).filter(|raw| !raw.is_empty());
        let requirements = meta::list_at(resource, &[name, "requirements"]).iter().map(convert);
        let given: Vec<Option<String>> = requirements.chain(raw.map(|raw| Some(raw.to_owned()))).collect();
        let usable: Vec<&str> = given.iter().filter_map(Option::as_deref).filter(|text| is_valid(text)).collect();
        if usable.len() < given.len() {
            let extent = if usable.is_empty() { "ignored" } else { "partially ignored" };
            skipped.push(format!("spec.resourceAttributes.{name} {extent} due to parse error"));
        }
        usable.join(",")
    };

    let fields = text("fieldSelector", field_requirement, |text| FieldSelector::parse(text).is_ok());
    let labels = text("labelSelector", label_requirement, |text| LabelSelector::parse(text).is_ok());

    let request = AccessRequest::from(Attributes { subresource: at("subresource"), ..attributes });
    let api_version = Some(at("version")).filter(|version| !version.is_empty()).unwrap_or("*");
    (AccessRequest { api_version, ..request.with_selectors(&fields, &labels) }, skipped)
}

/// Field selectors can only compare with one value.
fn field_requirement(requirement: &Value) -> Option<String> {
    let key = Some(meta::str_at(requirement, &["key"])).filter(|key| !key.contains([',', '=', '!', '\\']))?;
    let [Value::String(value)] = meta::list_at(requirement, &["values"]) else { return None };
    let value = value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
    match meta::str_at(requirement, &["operator"]) {
        "In" => Some(format!("{key}={value}")),
        "NotIn" => Some(format!("{key}!={value}")),
        _ => None,
    }
}

fn label_requirement(requirement: &Value) -> Option<String> {
    LabelSelector::from_object(&json!({"matchExpressions": [requirement]})).ok().map(|selector| selector.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_survive_the_way_to_a_webhook() {
        let field = json!({"key": "spec.nodeName", "operator": "In", "values": ["a,b=c"]});
        let label = json!({"key": "app", "operator": "NotIn", "values": ["x", "y"]});
        let several = json!({"key": "spec.nodeName", "operator": "In", "values": ["a", "b"]});
        let spec = json!({"resourceAttributes": {"verb": "list", "resource": "pods",
            "fieldSelector": {"requirements": [field, several]}, "labelSelector": {"requirements": [label]}}});
        assert!(validate_review(&spec, false).is_empty());
        let user = User::new("u", &[]);
        let (request, skipped) = read_review(&spec, &user);
        assert_eq!(skipped, ["spec.resourceAttributes.fieldSelector partially ignored due to parse error"]);
        let sent = &request.to_review_spec()["resourceAttributes"];
        assert_eq!(sent["fieldSelector"]["requirements"], json!([field]));
        assert_eq!(sent["labelSelector"]["requirements"], json!([label]));
    }

    #[test]
    fn contradictory_specs_are_invalid() {
        let count = |spec: Value| validate_review(&spec, true).len();
        assert_eq!(count(json!({})), 2);
        assert_eq!(count(json!({"user": "u", "resourceAttributes": {}, "nonResourceAttributes": {}})), 1);
        assert_eq!(count(json!({"user": "u", "resourceAttributes": {"fieldSelector": {}}})), 1);
    }
}
