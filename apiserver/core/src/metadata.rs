//! Validation of `metadata` (apimachinery `pkg/api/validation/objectmeta.go`).

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{Release, meta, name_rules};

/// The finalizer that orphans dependents.
pub const ORPHAN: &str = "orphan";
/// The finalizer that waits for dependents.
pub const FOREGROUND: &str = "foregroundDeletion";
/// Most bytes of all annotations, keys and values together.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;
/// Finalizers that need no domain.
const STANDARD_FINALIZERS: [&str; 3] = [ORPHAN, FOREGROUND, "kubernetes"];

/// Validates an object's metadata; `name_rule` is the kind's.
pub fn validate_metadata(object: &Value, namespaced: bool, name_rule: fn(&str) -> Vec<String>) -> Vec<Error> {
    validate_metadata_in(Release::OLDEST, object, namespaced, name_rule)
}

/// [`validate_metadata`] with the errors of a release.
pub(crate) fn validate_metadata_in(
    release: Release,
    object: &Value,
    namespaced: bool,
    name_rule: fn(&str) -> Vec<String>,
) -> Vec<Error> {
    let mut errors = Vec::new();
    let path = Path::new("metadata");
    let invalid = |field: &str, value: &str, problems: Vec<String>| {
        let path = path.child(field);
        problems.into_iter().map(|problem| Error::invalid(&path, value, problem)).collect::<Vec<_>>()
    };

    let name = meta::name(object);
    let prefix = meta::generate_name(object);
    if !prefix.is_empty() {
        // A trailing dash or dot is fine: more follows.
        let masked = prefix.strip_suffix(['-', '.']).map_or(prefix.to_owned(), |start| format!("{start}a"));
        errors.extend(invalid("generateName", prefix, name_rule(&masked)));
    }
    if name.is_empty() {
        errors.push(Error::required(&path.child("name"), "name or generateName is required"));
    } else {
        errors.extend(invalid("name", name, name_rule(name)));
    }

    let namespace = meta::namespace(object);
    if namespaced && namespace.is_empty() {
        errors.push(Error::required(&path.child("namespace"), ""));
    } else if namespaced {
        errors.extend(invalid("namespace", namespace, name_rules::dns_label(namespace)));
    } else if !namespace.is_empty() {
        errors.push(Error::forbidden(&path.child("namespace"), "not allowed on this type"));
    }

    if let Some(labels) = meta::labels(object) {
        errors.extend(validate_labels(labels, &path.child("labels")));
    }
    if let Some(annotations) = meta::annotations(object) {
        errors.extend(validate_annotations(annotations, &path.child("annotations")));
    }
    errors.extend(validate_owners(release, object, &path.child("ownerReferences")));

    for finalizer in meta::finalizers(object) {
        let place = path.child("finalizers");
        errors.extend(name_rules::qualified_name(finalizer).into_iter().map(|p| Error::invalid(&place, finalizer, p)));
    }
    let finalizers = meta::finalizers(object);
    if finalizers.contains(&ORPHAN) && finalizers.contains(&FOREGROUND) {
        let why = "finalizer orphan and foregroundDeletion cannot be both set";
        errors.push(Error::invalid(&path.child("finalizers"), finalizers, why));
    }

    if meta::generation(object) < 0 {
        let why = "must be greater than or equal to 0";
        errors.push(Error::invalid(&path.child("generation"), meta::generation(object), why));
    }
    errors
}

/// Names that need only be one path segment: RBAC objects, FlowSchemas (apimachinery `path.IsValidPathSegmentName`).
pub(crate) fn path_segment_name(name: &str) -> Vec<String> {
    if name == "." || name == ".." {
        return vec![format!("may not be '{name}'")];
    }
    ["/", "%"].iter().filter(|bad| name.contains(**bad)).map(|bad| format!("may not contain '{bad}'")).collect()
}

/// Finalizers that belong neither to Kubernetes nor to a domain.
pub(crate) fn loose_finalizers(object: &Value) -> impl Iterator<Item = &str> {
    meta::finalizers(object).into_iter().filter(|name| is_loose_finalizer(name))
}

pub(crate) fn is_loose_finalizer(name: &str) -> bool {
    !name.contains('/') && !STANDARD_FINALIZERS.contains(&name)
}

/// Most built-in kinds reject finalizers without a domain (kubernetes `pkg/apis/core/validation`).
pub(crate) fn validate_finalizers(object: &Value) -> Vec<Error> {
    let why = "name is neither a standard finalizer name nor is it fully qualified";
    let path = Path::new("metadata.finalizers");
    let loose = meta::finalizers(object).into_iter().enumerate().filter(|(_, name)| is_loose_finalizer(name));
    loose.map(|(index, name)| Error::invalid(&path.index(index), name, why)).collect()
}

/// Validates labels at `path`.
pub(crate) fn validate_labels(labels: &serde_json::Map<String, Value>, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    for (key, value) in labels {
        errors.extend(name_rules::qualified_name(key).into_iter().map(|p| Error::invalid(path, key.as_str(), p)));
        let value = value.as_str().unwrap_or("");
        errors.extend(name_rules::label_value(value).into_iter().map(|p| Error::invalid(path, value, p)));
    }
    errors
}

pub(crate) fn validate_annotations(annotations: &serde_json::Map<String, Value>, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    let mut bytes = 0;
    for (key, value) in annotations {
        // Upper case is tolerated in annotation keys' domains.
        let problems = name_rules::qualified_name(&key.to_lowercase());
        errors.extend(problems.into_iter().map(|p| Error::invalid(path, key.as_str(), p)));
        bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if bytes > ANNOTATIONS_BYTES_MAX {
        errors.push(Error::too_long(path, ANNOTATIONS_BYTES_MAX));
    }
    errors
}

fn incomplete_owner(release: Release, owner: &meta::OwnerReference<'_>, path: &Path) -> Vec<Error> {
    let is_later = release.is_at_least(37);
    let empty = |field: &str, noun: &str| {
        if is_later {
            Error::required(&path.child(field), "must not be empty")
        } else {
            Error::invalid(&path.child(field), "", format!("{noun}must not be empty"))
        }
    };

    let mut errors = Vec::new();
    let api_version = owner.api_version;
    if is_later && (api_version.ends_with('/') || api_version.matches('/').count() > 1) {
        errors.push(Error::invalid(&path.child("apiVersion"), api_version, "must be <group>/<version> or <version>"));
    } else if api_version.is_empty() || api_version.ends_with('/') {
        errors.push(empty("apiVersion", "version "));
    }

    for (field, value) in [("kind", owner.kind), ("name", owner.name), ("uid", owner.uid)] {
        if value.is_empty() {
            errors.push(empty(field, ""));
        }
    }
    errors
}

fn validate_owners(release: Release, object: &Value, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    let mut controller: Option<String> = None;
    for (index, owner) in meta::owner_references(object).into_iter().enumerate() {
        let place = if release.is_at_least(37) { path.index(index) } else { path.clone() };
        errors.extend(incomplete_owner(release, &owner, &place));

        if matches!(owner.api_version, "v1" | "/v1") && owner.kind == "Event" {
            errors.push(Error::invalid(&place, "/v1, Kind=Event", "/v1, Kind=Event is disallowed from being an owner"));
        }

        if owner.controller {
            if let Some(first) = &controller {
                let detail = format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {}",
                    owner.kind.to_owned() + "/" + owner.name
                );
                errors.push(Error::invalid(path, Value::Null, detail));
            } else {
                controller = Some(format!("{}/{}", owner.kind, owner.name));
            }
        }
    }
    errors
}

/// What may not change in metadata.
pub fn validate_metadata_update(new: &Value, old: &Value) -> Vec<Error> {
    let path = Path::new("metadata");
    let mut errors = Vec::new();
    let text = |object: &Value, field: &str| meta::get(object, &["metadata", field]).cloned().unwrap_or(Value::Null);
    for field in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        let was = text(old, field);
        let is = text(new, field);
        if was != is {
            errors.push(Error::invalid(&path.child(field), is, "field is immutable"));
        }
    }

    if meta::deletion_timestamp(old).is_some() {
        let before: std::collections::HashSet<&str> = meta::finalizers(old).into_iter().collect();
        let added: Vec<&str> = meta::finalizers(new).into_iter().filter(|f| !before.contains(f)).collect();
        if !added.is_empty() {
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                added.iter().map(|f| format!("{f:?}")).collect::<Vec<_>>().join(", ")
            );
            errors.push(Error::forbidden(&path.child("finalizers"), detail));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(object: Value, expected: &[&str]) {
        let errors = validate_metadata(&object, true, name_rules::dns_subdomain);
        let fields: Vec<&str> = errors.iter().map(|e| e.field.as_str()).collect();
        assert_eq!(fields, expected, "{object}");
    }

    #[test]
    fn metadata_is_refused_where_upstream_refuses_it() {
        check(
            json!({"metadata": {"name": "a", "namespace": "n", "labels": {"app": "web"}, "finalizers": ["x.com/y", "orphan"]}}),
            &[],
        );
        check(json!({"metadata": {"namespace": "n"}}), &["metadata.name"]);
        check(json!({"metadata": {"name": "A_b"}}), &["metadata.name", "metadata.namespace"]);
        check(
            json!({"metadata": {"name": "a", "namespace": "n", "labels": {"": "x", "a": "sp ace"}}}).clone(),
            &["metadata.labels", "metadata.labels", "metadata.labels"],
        );
        check(json!({"metadata": {"name": "a", "namespace": "n", "finalizers": ["-"]}}), &["metadata.finalizers"]);
        check(
            json!({"metadata": {"name": "a", "namespace": "n", "generateName": "a-", "ownerReferences": [{"kind": "K", "name": "n", "uid": "u"}]}}),
            &["metadata.ownerReferences.apiVersion"],
        );
    }

    #[test]
    fn finalizers_belong_to_somebody() {
        let object = json!({"metadata": {"finalizers": ["bare", "kubernetes", "a.b/c"]}});
        assert_eq!(validate_finalizers(&object).len(), 1);
    }

    #[test]
    fn a_dying_object_gains_no_finalizers() {
        let old = json!({"metadata": {"uid": "u", "deletionTimestamp": "t", "finalizers": ["a/b"]}});
        let mut new = old.clone();
        new["metadata"]["finalizers"] = json!(["a/b", "c/d"]);
        assert_eq!(validate_metadata_update(&new, &old).len(), 1);
        new["metadata"]["finalizers"] = json!([]);
        assert!(validate_metadata_update(&new, &old).is_empty());
    }

    #[test]
    fn two_controllers_are_both_named_with_their_kind() {
        let owner =
            |name: &str| json!({"apiVersion": "v1", "kind": "K", "name": name, "uid": name, "controller": true});
        let object = json!({"metadata": {"ownerReferences": [owner("a"), owner("b")]}});
        let errors = validate_owners(Release::OLDEST, &object, &Path::root());
        assert!(errors[0].detail.ends_with("K/a and K/b"), "{errors:?}");
    }
}
