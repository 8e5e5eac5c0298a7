//! Every object of the Kubernetes API with every field set, as upstream encodes it, through our codec.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;
use xebec_api::schema::releases::field_since;
use xebec_api::schema::{Container, Type, built_in_schema};
use xebec_api::{GroupVersionKind, Release, codec};

/// The directories of upstream's fixtures, with the minor version of each.
const RELEASES: [(u32, &str); 3] = [
    (35, "oracles/kubernetes-api-testdata"),
    (36, "oracles/kubernetes-api-testdata-v1.36"),
    (37, "oracles/kubernetes-api-testdata-v1.37-prerelease"),
];

/// Kinds whose `after_roundtrip` only types of a later release write: two have gained fields, one a field's default.
const GAINED: [&str; 3] = [".CSINode", ".ListOptions", ".PodCertificateRequest"];

/// One object as JSON and as protobuf.
#[derive(Default)]
struct Fixture {
    json: Vec<u8>,
    pb: Vec<u8>,
}

fn fixtures(testdata: &Path) -> BTreeMap<String, Fixture> {
    let mut fixtures: BTreeMap<String, Fixture> = BTreeMap::new();
    for entry in std::fs::read_dir(testdata).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        let (stem, extension) = name.rsplit_once('.').unwrap();
        // `X.after_roundtrip` is what the types of a later release make of `X`. They have lost `workloadRef`: what is left
        // is an object like any other.
        let later =
            stem.strip_suffix(".after_roundtrip").is_some_and(|name| GAINED.iter().any(|kind| name.ends_with(kind)));
        if extension == "yaml" || later {
            continue;
        }
        let fixture = fixtures.entry(stem.to_owned()).or_default();
        let bytes = std::fs::read(&path).unwrap();
        match extension {
            "json" => fixture.json = bytes,
            "pb" => fixture.pb = bytes,
            _ => panic!("unexpected file {name}"),
        }
    }
    fixtures
}

/// From the file's name: a WatchEvent does not say what it is.
fn gvk(stem: &str) -> GroupVersionKind {
    let (rest, kind) = stem.strip_suffix(".after_roundtrip").unwrap_or(stem).rsplit_once('.').unwrap();
    let (group, version) = rest.rsplit_once('.').unwrap();
    GroupVersionKind::new(if group == "core" { "" } else { group }, version, kind)
}

fn difference(ours: &Value, theirs: &Value, path: &str, out: &mut Vec<String>) {
    match (ours, theirs) {
        (Value::Object(a), Value::Object(b)) => {
            for key in a.keys().chain(b.keys().filter(|key| !a.contains_key(*key))) {
                let missing = Value::from("<absent>");
                difference(
                    a.get(key).unwrap_or(&missing),
                    b.get(key).unwrap_or(&missing),
                    &format!("{path}.{key}"),
                    out,
                );
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (index, (a, b)) in a.iter().zip(b).enumerate() {
                difference(a, b, &format!("{path}[{index}]"), out);
            }
        }
        _ if ours != theirs => out.push(format!("{path}: ours {ours}, upstream {theirs}")),
        _ => {}
    }
}

/// Collects failures over all fixtures, so that one look shows them all.
fn check_all(check: impl Fn(&Fixture, &GroupVersionKind, &Value) -> Vec<String>) {
    check_releases(|_, fixture, gvk, json| check(fixture, gvk, json));
}

fn check_releases(check: impl Fn(Release, &Fixture, &GroupVersionKind, &Value) -> Vec<String>) {
    let mut failures = Vec::new();
    for (minor, directory) in RELEASES {
        let Some(testdata) = xebec_machine::skip::shared(directory) else { continue };
        let fixtures = fixtures(&testdata);
        assert!(fixtures.len() > 180, "only {} fixtures found", fixtures.len());

        for (name, fixture) in &fixtures {
            let json: Value = serde_json::from_slice(&fixture.json).unwrap();
            let found = check(Release::of_minor(minor).unwrap(), fixture, &gvk(name), &json);
            failures.extend(found.into_iter().map(|failure| format!("1.{minor} {name}: {failure}")));
        }
    }
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
}

/// The fields of a fixture that the schema dates after its release.
fn too_early(release: Release, ty: &Type, value: &Value, out: &mut Vec<String>) {
    for field in ty.json_fields().into_iter().filter(|field| !value[field.name].is_null()) {
        if field_since(ty, field) > release {
            out.push(format!("{}.{} is dated {}", ty.name, field.name, field_since(ty, field)));
        }

        let child = &value[field.name];
        let element = match field.container {
            Container::List => child.get(0),
            Container::Map => child.as_object().and_then(|map| map.values().next()),
            Container::One | Container::Pointer => Some(child),
        };
        if let (Some(below), Some(element)) = (field.element_type(), element) {
            too_early(release, below, element, out);
        }
    }
}

#[test]
fn no_field_is_dated_after_a_release_that_has_it() {
    check_releases(|release, _, gvk, json| {
        let mut out = Vec::new();
        too_early(release, built_in_schema().kind(gvk).unwrap(), json, &mut out);
        out
    });
}

#[test]
fn json_decodes_to_what_upstream_prints() {
    check_all(|fixture, gvk, expected| match codec::decode_json(gvk, &fixture.json) {
        Ok(decoded) => {
            let mut out = Vec::new();
            difference(&decoded.value, expected, "", &mut out);
            out.extend(decoded.strict.iter().map(ToString::to_string));
            out
        }
        Err(error) => vec![error.to_string()],
    });
}

#[test]
fn protobuf_decodes_to_the_same_objects_as_json() {
    check_all(|fixture, gvk, expected| {
        let raw = codec::decode_envelope(&fixture.pb).unwrap().raw;
        match codec::decode_protobuf(gvk, raw) {
            Ok(value) => {
                let mut out = Vec::new();
                difference(&value, expected, "", &mut out);
                out
            }
            Err(error) => vec![error.to_string()],
        }
    });
}

#[test]
fn objects_encode_to_upstreams_bytes() {
    let nameless = GroupVersionKind::default();
    check_all(|fixture, gvk, _| {
        let expected = &fixture.pb;
        // The envelope of a WatchEvent does not name it.
        let named = GroupVersionKind { kind: codec::decode_envelope(expected).unwrap().kind.to_owned(), ..gvk.clone() };
        let encoded = codec::decode_json(gvk, &fixture.json)
            .and_then(|decoded| codec::encode_protobuf(gvk, &decoded.value))
            .map(|raw| codec::wrap(if named.kind.is_empty() { &nameless } else { &named }, &raw));
        match encoded {
            Ok(bytes) if bytes == *expected => vec![],
            Ok(bytes) => {
                let at =
                    bytes.iter().zip(expected).position(|(a, b)| a != b).unwrap_or(bytes.len().min(expected.len()));
                let around = |bytes: &[u8]| {
                    String::from_utf8_lossy(&bytes[at.saturating_sub(24)..bytes.len().min(at + 24)]).into_owned()
                };
                vec![format!("differs at byte {at}: ours {:?}, upstream {:?}", around(&bytes), around(expected))]
            }
            Err(error) => vec![error.to_string()],
        }
    });
}

#[test]
fn objects_survive_any_number_of_round_trips() {
    check_all(|fixture, gvk, _| {
        let mut out = Vec::new();
        let first = codec::decode_protobuf(gvk, codec::decode_envelope(&fixture.pb).unwrap().raw).unwrap();
        let bytes = codec::encode_protobuf(gvk, &first).unwrap();
        difference(&codec::decode_protobuf(gvk, &bytes).unwrap(), &first, "", &mut out);
        difference(&codec::decode_value(gvk, &first).unwrap().value, &first, "", &mut out);
        out
    });
}

#[test]
fn protobuf_is_transcoded_to_the_json_that_it_decodes_to() {
    check_all(|fixture, gvk, _| {
        // Also with every field at its zero value.
        let empty = codec::encode_envelope(gvk, &serde_json::json!({})).unwrap();
        let mut out = Vec::new();
        for stored in [codec::wrap(gvk, codec::decode_envelope(&fixture.pb).unwrap().raw), empty, codec::wrap(gvk, &[])]
        {
            let mut decoded = codec::decode_any(&stored).unwrap();
            decoded.as_object_mut().unwrap().retain(|key, _| key != "apiVersion" && key != "kind");
            match codec::protobuf_to_json(&stored) {
                Some(json) => difference(&serde_json::from_slice(&json).unwrap(), &decoded, "", &mut out),
                None => out.push("not transcoded".to_owned()),
            }
        }
        out
    });
}

/// The paths, as JSON pointers, of all values below `value`.
fn pointers(value: &Value, at: &str, out: &mut Vec<String>) {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(map) => map.iter().map(|(key, child)| (key.replace('/', "~1"), child)).collect(),
        Value::Array(items) => items.iter().enumerate().map(|(index, item)| (index.to_string(), item)).collect(),
        _ => Vec::new(),
    };
    for (step, child) in children {
        out.push(format!("{at}/{step}"));
        pointers(child, &format!("{at}/{step}"), out);
    }
}

/// An object with only the value at `pointer`, so that no other field makes the in-place walk give up.
fn only(object: &Value, pointer: &str, value: Value) -> Value {
    let Some((parent, step)) = pointer.rsplit_once('/') else { return value };
    let is_item = object.pointer(parent).is_some_and(Value::is_array);
    only(
        object,
        parent,
        if is_item { serde_json::json!([value]) } else { serde_json::json!({step.replace("~1", "/"): value}) },
    )
}

#[test]
fn canonicalizing_in_place_agrees_with_both_codecs_at_every_field() {
    let others = serde_json::json!([null, "", 0, false, [], {}, 1.5, "0.5", 4_294_967_296_u64]);
    // Kinds share most of their types.
    let seen = std::cell::RefCell::new(std::collections::HashSet::new());
    check_all(|_, gvk, object| {
        let mut all = Vec::new();
        let mut out = Vec::new();
        pointers(object, "", &mut all);
        all.retain(|pointer| seen.borrow_mut().insert(pointer.rsplit('/').take(3).collect::<Vec<_>>().join("/")));
        for pointer in all {
            for value in object.pointer(&pointer).into_iter().chain(others.as_array().unwrap()) {
                let sent = only(object, &pointer, value.clone());
                let stored = codec::encode_protobuf(gvk, &sent).and_then(|bytes| codec::decode_protobuf(gvk, &bytes));
                let mut canonical = sent.clone();
                if codec::canonicalize(gvk, &mut canonical).map(|()| canonical) != stored
                    || codec::decode_owned(gvk, sent.clone()) != codec::decode_value(gvk, &sent)
                {
                    out.push(sent.to_string());
                }
            }
        }
        out
    });
}
