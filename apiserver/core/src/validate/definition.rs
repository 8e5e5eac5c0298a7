//! CustomResourceDefinitions (apiextensions-apiserver `pkg/apis/apiextensions/validation/validation.go`).

use std::collections::BTreeSet;

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{meta, name_rules};

use super::crd_conversion::conversion;
use super::cursor::Cursor;
use super::{immutable, schema};
use crate::custom::{self, Schema, naming};

checks!(crd_create);

const NAME_RULE: &str = "must be spec.names.plural+\".\"+spec.group";
/// Fields that a version may be selected by.
const SELECTABLE_MAX: usize = 8;
const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] = ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];

/// A CRD: its names, its scope, its versions and their schemas.
pub fn custom_resource_definition(object: &Value) -> Vec<Error> {
    let spec = &object["spec"];
    let path = Path::new("spec");
    let mut errors = Vec::new();

    let name = meta::name(object);
    let group = meta::str_at(spec, &["group"]);
    if !name.is_empty() && name != format!("{}.{group}", meta::str_at(spec, &["names", "plural"])) {
        errors.push(Error::invalid(&Path::new("metadata.name"), name, NAME_RULE));
    }

    let at = path.child("group");
    match name_rules::dns_subdomain(group) {
        _ if group.is_empty() => errors.push(Error::required(&at, "")),
        problems if !problems.is_empty() => errors.push(Error::invalid(&at, group, problems.join(","))),
        _ if !group.contains('.') => {
            errors.push(Error::invalid(&at, group, "should be a domain with at least one dot"));
        }
        _ => {}
    }

    errors.extend(enumerated(spec, "scope", &["Cluster", "Namespaced"], &path));
    errors.extend(versions(spec, &path));

    let names = path.child("names");
    for key in ["plural", "singular", "kind", "listKind"] {
        if meta::str_at(spec, &["names", key]).is_empty() {
            errors.push(Error::required(&names.child(key), ""));
        }
    }
    errors.extend(names_errors(&spec["names"], &names));

    errors.extend(conversion(&spec["conversion"], &path.child("conversion")));
    errors.extend(approval(object));
    errors
}

fn crd_create(crd: &Cursor<'_>) {
    let prefix = crd.get("metadata.generateName").filter(|prefix| prefix.str() != meta::name(crd.value));
    if let Some(prefix) = &prefix {
        prefix.invalid(NAME_RULE);
    }
    if !crd.has("status.storedVersions") {
        crd.at("status.storedVersions").invalid("must have at least one stored version");
    }
}

/// The immutable fields of a CRD.
pub fn custom_resource_definition_update(new: &Value, old: &Value) -> Vec<Error> {
    let mut errors = Vec::new();
    if custom::is_true(old, "Established") {
        errors.extend(immutable(new, old, &["spec", "scope"]));
        errors.extend(immutable(new, old, &["spec", "names", "kind"]));
        errors.extend(ca_bundle_update(new, old));
    }
    errors.extend(immutable(new, old, &["spec", "group"]));
    errors.extend(immutable(new, old, &["spec", "names", "plural"]));

    let path = Path::new("status.storedVersions");
    let versions = meta::list_at(new, &["spec", "versions"]);
    for (index, stored) in meta::list_at(new, &["status", "storedVersions"]).iter().enumerate() {
        if !versions.iter().any(|version| version["name"] == *stored) {
            let stored = stored.as_str().unwrap_or_default();
            let why = format!(
                "missing from spec.versions; {stored} was previously a storage version, and must remain in spec.versions \
                 until a storage migration ensures no data remains persisted in {stored} and removes {stored} from \
                 status.storedVersions"
            );
            errors.push(Error::invalid(&path.index(index), stored, why));
        }
    }
    errors
}

/// A manifest that is applied again must not replace an injected bundle with its placeholder (kubernetes#123835).
fn ca_bundle_update(new: &Value, old: &Value) -> Option<Error> {
    let bundle = meta::str_at(new, &["spec", "conversion", "webhook", "clientConfig", "caBundle"]);
    let path = Path::new("spec.conversion.webhookClientConfig.caBundle");

    (custom::has_invalid_ca_bundle(new) && !custom::has_invalid_ca_bundle(old))
        .then(|| Error::invalid(&path, bundle, "unable to load root certificates: unable to parse bytes as PEM block"))
}

fn enumerated(object: &Value, key: &str, supported: &[&str], path: &Path) -> Option<Error> {
    match meta::str_at(object, &[key]) {
        "" => Some(Error::required(&path.child(key), "")),
        value if supported.contains(&value) => None,
        value => Some(Error::not_supported(&path.child(key), value, supported)),
    }
}

/// Validates a part of a version, given all the versions that have the same one.
type PartCheck = fn(&Value, &[Value], &Path) -> Vec<Error>;

/// Parts of a version. Where all versions have the same one, upstream's internal type holds it once, under the second
/// name, and errors name that.
const SHARED_PARTS: [(&str, &str, PartCheck); 4] = [
    ("schema", "validation", |version, sharing, path| {
        let has_status = sharing.iter().any(|one| meta::get(one, &["subresources", "status"]).is_some());
        let given = meta::get(version, &["schema", "openAPIV3Schema"]);
        given.map(|given| schema::root(given, has_status, &path.child("openAPIV3Schema"))).unwrap_or_default()
    }),
    ("subresources", "subresources", |version, _, path| {
        meta::get(version, &["subresources", "scale"]).map(|scale| scale_errors(scale, path)).unwrap_or_default()
    }),
    ("additionalPrinterColumns", "additionalPrinterColumns", |version, _, path| {
        let columns = meta::list_at(version, &["additionalPrinterColumns"]).iter().enumerate();
        columns.flat_map(|(index, column)| column_errors(column, &path.index(index))).collect()
    }),
    ("selectableFields", "selectableFields", |_, sharing, path| {
        let selecting = sharing.iter().filter(|one| one.get("selectableFields").is_some());
        let errors = |one: &Value| match meta::get(one, &["schema", "openAPIV3Schema"]) {
            Some(given) => selectable(one, &Schema::parse(given), path),
            None => vec![Error::invalid(path, "", "may only be set when validations.schema is included")],
        };
        selecting.map(errors).find(|errors| !errors.is_empty()).unwrap_or_default()
    }),
];

fn versions(spec: &Value, path: &Path) -> Vec<Error> {
    let versions = meta::list_at(spec, &["versions"]);
    let spec_path = path;
    let path = spec_path.child("versions");
    if let Some(error) = custom::exceeded_limit(versions, &path) {
        return vec![error];
    }

    let mut errors = Vec::new();
    let preserves = meta::bool_at(spec, &["preserveUnknownFields"]);
    if preserves {
        let why =
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.push(Error::invalid(&Path::new("spec.preserveUnknownFields"), true, why));
    }

    let mut names: Vec<&str> = Vec::new();
    for (index, version) in versions.iter().enumerate() {
        let at = path.index(index);
        let name = meta::str_at(version, &["name"]);
        let problems = name_rules::dns_1035_label(name);
        if !problems.is_empty() {
            errors.push(Error::invalid(&at.child("name"), name, problems.join(",")));
            // Upstream's internal type repeats the first version's name.
            let first = (index == 0 && !name.is_empty()).then(|| spec_path.child("version"));
            errors.extend(first.map(|at| Error::invalid(&at, name, problems.join(","))));
        }
        errors.extend(one_version(version, &at));
        names.push(name);
    }

    for (field, shared_name, check) in SHARED_PARTS {
        if versions.iter().all(|version| version[field] == versions[0][field]) {
            errors.extend(
                versions.iter().take(1).flat_map(|first| check(first, versions, &spec_path.child(shared_name))),
            );
        } else {
            let own = versions.chunks(1).enumerate();
            errors.extend(own.flat_map(|(index, one)| check(&one[0], one, &path.index(index).child(field))));
        }
    }

    let mut invalid = |why: &str| errors.push(Error::invalid(&path, Value::Array(versions.to_vec()), why));
    if names.iter().collect::<BTreeSet<_>>().len() != names.len() {
        invalid("must contain unique version names");
    }
    if versions.iter().filter(|version| meta::bool_at(version, &["storage"])).count() != 1 {
        invalid("must have exactly one version marked as storage version");
    }
    errors
}

fn one_version(version: &Value, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    if let Some(warning) = version.get("deprecationWarning").and_then(Value::as_str) {
        let at = path.child("deprecationWarning");
        let mut say = |why: &str| errors.push(Error::invalid(&at, warning, why));
        if !meta::bool_at(version, &["deprecated"]) {
            say("can only be set for deprecated versions");
        }
        if warning.len() > 256 {
            say("must be <= 256 characters long");
        }
        if warning.is_empty() {
            say("must not be an empty string");
        }
        if warning.chars().any(char::is_control) {
            say("must only contain printable UTF-8 characters");
        }
    }

    if meta::get(version, &["schema", "openAPIV3Schema"]).is_none() {
        errors.push(Error::required(&path.child("schema.openAPIV3Schema"), ""));
    }
    errors
}

fn selectable(version: &Value, schema: &Schema, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    let mut seen: Vec<&str> = Vec::new();
    for (index, field) in meta::list_at(version, &["selectableFields"]).iter().enumerate() {
        let at = path.index(index).child("jsonPath");
        let given = meta::str_at(field, &["jsonPath"]);
        if given.is_empty() {
            errors.push(Error::required(&at, ""));
            continue;
        }

        match custom::resolve(given, schema) {
            Err(why) => {
                errors.push(Error::invalid(&at, given, format!("is an invalid path: {why}")));
                continue;
            }
            Ok(_) if given.starts_with(".metadata") => {
                errors.push(Error::invalid(&at, given, "must not point to fields in metadata"));
            }
            Ok(found) if !matches!(found.type_name.as_str(), "string" | "boolean" | "integer") => {
                let why = "must point to a field of type string, boolean or integer. Enum string fields and strings with \
                           formats are allowed.";
                errors.push(Error::invalid(&at, given, why));
            }
            Ok(_) => {}
        }

        if seen.contains(&given) {
            errors.push(Error::duplicate(&at, given));
        } else {
            seen.push(given);
        }
    }

    if seen.len() > SELECTABLE_MAX {
        errors.push(Error::too_many(path, seen.len(), SELECTABLE_MAX));
    }
    errors
}

fn simple_path(given: &str, path: &Path) -> Option<Error> {
    match given {
        "" => Some(Error::required(path, "")),
        _ if !given.starts_with('.') => Some(Error::invalid(path, given, "must be a simple json path starting with .")),
        _ => None,
    }
}

fn scale_errors(scale: &Value, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    for (key, roots, why) in [
        ("specReplicasPath", &[".spec."][..], "should be a json path under .spec"),
        ("statusReplicasPath", &[".status."], "should be a json path under .status"),
        ("labelSelectorPath", &[".spec.", ".status."], "should be a json path under either .spec or .status"),
    ] {
        let at = path.child(&format!("scale.{key}"));
        let given = meta::str_at(scale, &[key]);
        if key == "labelSelectorPath" && given.is_empty() {
            continue;
        }

        match simple_path(given, &at) {
            Some(error) => errors.push(error),
            None if roots.iter().any(|root| given.starts_with(root)) => {}
            None => errors.push(Error::invalid(&at, given, why)),
        }
    }
    errors
}

fn column_errors(column: &Value, path: &Path) -> Vec<Error> {
    let text = |key: &str| meta::str_at(column, &[key]);
    let mut errors = Vec::new();
    if text("name").is_empty() {
        errors.push(Error::required(&path.child("name"), ""));
    }

    let types = format!("must be one of {}", COLUMN_TYPES.join(","));
    match text("type") {
        "" => errors.push(Error::required(&path.child("type"), types)),
        kind if !COLUMN_TYPES.contains(&kind) => errors.push(Error::invalid(&path.child("type"), kind, types)),
        _ => {}
    }

    let format = text("format");
    if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
        let why = format!("must be one of {}", COLUMN_FORMATS.join(","));
        errors.push(Error::invalid(&path.child("format"), format, why));
    }

    errors.extend(simple_path(text("jsonPath"), &path.child("JSONPath")));
    errors
}

fn names_errors(names: &Value, path: &Path) -> Vec<Error> {
    let mut errors = Vec::new();
    for key in ["plural", "singular", "kind", "listKind"] {
        let name = meta::str_at(names, &[key]);
        let is_kind = matches!(key, "kind" | "listKind");
        let problems =
            if is_kind { name_rules::dns_1035_label(&name.to_lowercase()) } else { name_rules::dns_1035_label(name) };
        if !name.is_empty() && !problems.is_empty() {
            let mixed = if is_kind { "may have mixed case, but should otherwise match: " } else { "" };
            errors.push(Error::invalid(&path.child(key), name, format!("{mixed}{}", problems.join(","))));
        }
    }

    for key in ["shortNames", "categories"] {
        for (index, name) in meta::list_at(names, &[key]).iter().enumerate() {
            let name = name.as_str().unwrap_or_default();
            let problems = name_rules::dns_1035_label(name);
            if !problems.is_empty() {
                errors.push(Error::invalid(&path.child(key).index(index), name, problems.join(",")));
            }
        }
    }

    let kind = meta::str_at(names, &["kind"]);
    if !kind.is_empty() && kind == meta::str_at(names, &["listKind"]) {
        errors.push(Error::invalid(&path.child("listKind"), kind, "kind and listKind may not be the same"));
    }
    errors
}

/// A CRD in a protected Kubernetes group needs the approval annotation.
fn approval(object: &Value) -> Option<Error> {
    if !naming::is_protected(meta::str_at(object, &["spec", "group"])) {
        return None;
    }
    let path = Path::new("metadata.annotations").key("api-approved.kubernetes.io");
    let given = meta::annotation(object, "api-approved.kubernetes.io").unwrap_or_default();
    naming::approval(object).err().map(|(is_missing, why)| {
        if is_missing { Error::required(&path, why) } else { Error::invalid(&path, given, why) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn definition() -> Value {
        let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {"color": {"type": "string"}}}}});
        let versions = json!([{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]);
        json!({"metadata": {"name": "widgets.example.com"},
            "spec": {"group": "example.com", "scope": "Cluster", "names": names, "versions": versions, "conversion": {"strategy": "None"}}})
    }

    fn fields(object: &Value) -> Vec<String> {
        custom_resource_definition(object).iter().map(|error| error.field.as_str().to_owned()).collect()
    }

    #[test]
    fn definitions_are_named_for_what_they_serve() {
        assert_eq!(fields(&definition()), Vec::<String>::new());

        for (pointer, value, expected) in [
            ("/spec/group", json!("com"), &["metadata.name", "spec.group"][..]),
            ("/spec/scope", json!("World"), &["spec.scope"]),
            ("/spec/names/kind", json!("Wid_get"), &["spec.names.kind"]),
            ("/spec/names/listKind", json!("Widget"), &["spec.names.listKind"]),
            ("/spec/versions/0/storage", json!(false), &["spec.versions"]),
            ("/spec/versions/0/name", json!("V1"), &["spec.versions[0].name", "spec.version"]),
            ("/spec/versions/0/schema", json!({}), &["spec.versions[0].schema.openAPIV3Schema"]),
            (
                "/spec/versions/0/schema/openAPIV3Schema/type",
                json!("string"),
                &["spec.validation.openAPIV3Schema.type"],
            ),
            (
                "/spec/conversion",
                json!({"strategy": "Webhook", "webhook": {}}),
                &["spec.conversion.webhookClientConfig", "spec.conversion.conversionReviewVersions"],
            ),
            ("/spec/conversion", json!({"strategy": "None", "webhook": {}}), &[]),
        ] {
            let mut object = definition();
            *object.pointer_mut(pointer).expect("it is there") = value;
            assert_eq!(fields(&object), expected, "{pointer}");
        }

        // The missing name is reported by the metadata rules that all kinds share.
        assert_eq!(fields(&json!({"spec": {}})).len(), 7);
    }

    #[test]
    fn versions_say_how_they_are_shown_and_selected() {
        let mut object = definition();
        let version = &mut object["spec"]["versions"][0];
        version["selectableFields"] =
            json!([{"jsonPath": ".spec.color"}, {"jsonPath": ".spec.size"}, {"jsonPath": ".spec"}]);
        version["additionalPrinterColumns"] = json!([{"name": "A", "type": "text", "jsonPath": "spec"}]);
        version["subresources"] =
            json!({"scale": {"specReplicasPath": ".status.a", "statusReplicasPath": ".status.a"}});
        version["deprecationWarning"] = json!("old");
        assert_eq!(
            fields(&object),
            [
                "spec.versions[0].deprecationWarning",
                "spec.subresources.scale.specReplicasPath",
                "spec.additionalPrinterColumns[0].type",
                "spec.additionalPrinterColumns[0].JSONPath",
                "spec.selectableFields[1].jsonPath",
                "spec.selectableFields[2].jsonPath",
            ]
        );
    }

    #[test]
    fn what_is_established_keeps_its_names_and_stored_versions() {
        let mut old = definition();
        old["status"] = json!({"conditions": [{"type": "Established", "status": "True"}], "storedVersions": ["v1"]});
        let mut new = old.clone();
        assert!(custom_resource_definition_update(&new, &old).is_empty());
        new["spec"]["scope"] = json!("Namespaced");
        new["spec"]["names"]["kind"] = json!("Gadget");
        new["spec"]["versions"][0]["name"] = json!("v2");
        let errors = custom_resource_definition_update(&new, &old);
        let fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
        assert_eq!(fields, ["spec.scope", "spec.names.kind", "status.storedVersions[0]"]);
    }
}
