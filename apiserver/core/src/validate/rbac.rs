//! Roles, bindings and access reviews (kubernetes `pkg/apis/{rbac,authorization}/validation`).

use xebec_api::meta;

use super::cursor::Cursor;
use super::formats;

checks!(role, policy_rule, role_binding, role_binding_update, subject, access_review);

fn role(role: &Cursor<'_>) {
    for urls in role.each("rules").filter_map(|rule| rule.get("nonResourceURLs")) {
        urls.invalid("namespaced rules cannot apply to non-resource URLs");
    }
}

fn policy_rule(rule: &Cursor<'_>) {
    if let Some(urls) = rule.get("nonResourceURLs") {
        if ["apiGroups", "resources", "resourceNames"].iter().any(|field| rule.has(field)) {
            urls.invalid("rules cannot apply to both regular resources and non-resource URLs");
        }
        return;
    }
    for (field, noun) in [("apiGroups", "api group"), ("resources", "resource")] {
        if !rule.has(field) {
            rule.at(field).required(format!("resource rules must supply at least one {noun}"));
        }
    }
}

fn role_binding(binding: &Cursor<'_>) {
    if meta::kind(binding.value) == "RoleBinding" {
        return binding.at("roleRef.kind").one_of(&["Role", "ClusterRole"]);
    }
    binding.at("roleRef.kind").one_of(&["ClusterRole"]);
    for account in binding.each("subjects").filter(|subject| subject.text("kind") == "ServiceAccount") {
        account.at("namespace").require(|_| {});
    }
}

fn role_binding_update(binding: &Cursor<'_>) {
    if binding.changed("roleRef") {
        binding.at("roleRef").invalid("cannot change roleRef");
    }
}

fn subject(subject: &Cursor<'_>) {
    match subject.text("kind") {
        "ServiceAccount" => {
            formats::optional_subdomain(&subject.at("name"));
            subject.at("apiGroup").one_of(&[""]);
        }
        "User" | "Group" => subject.at("apiGroup").one_of(&["rbac.authorization.k8s.io"]),
        _ => {}
    }
}

fn access_review(review: &Cursor<'_>) {
    let spec = review.at("spec");
    let kind = meta::kind(review.value);
    let resource = spec.at("resourceAttributes");
    let other = spec.at("nonResourceAttributes");

    match (resource.value.is_null(), other.value.is_null()) {
        (false, false) => other.invalid("cannot be specified in combination with resourceAttributes"),
        (true, true) => {
            resource.invalid("exactly one of nonResourceAttributes or resourceAttributes must be specified")
        }
        _ => {}
    }

    if kind != "SelfSubjectAccessReview" && !spec.has("user") && !spec.has("groups") {
        spec.at("user").invalid_as("", "at least one of user or group must be specified");
    }

    for selector in ["fieldSelector", "labelSelector"].into_iter().filter_map(|name| resource.get(name)) {
        match (selector.has("rawSelector"), selector.has("requirements")) {
            (true, true) => selector.at("rawSelector").invalid("may not specified at the same time as requirements"),
            (false, false) => selector
                .at("requirements")
                .required(format!("when {} is specified, requirements or rawSelector is required", selector.path)),
            _ => {}
        }
    }

    let is_local = kind == "LocalSubjectAccessReview";
    let mut metadata = review.value["metadata"].as_object().into_iter().flat_map(|metadata| metadata.keys());
    if metadata.any(|field| field != "managedFields" && !(is_local && field == "namespace")) {
        review.at("metadata").invalid(if is_local { "must be empty except for namespace" } else { "must be empty" });
    }
    if is_local && !resource.value.is_null() && resource.text("namespace") != meta::namespace(review.value) {
        resource.at("namespace").or_empty().invalid("must match metadata.namespace");
    }
    if is_local && !other.value.is_null() {
        other.invalid("disallowed on this kind of request");
    }
}
