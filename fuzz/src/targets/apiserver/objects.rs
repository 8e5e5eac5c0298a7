//! Built-in objects in the three media types, from the request body to the stored form and back.

use std::sync::LazyLock;

use anyhow::Result;
use serde_json::Value;
use xebec_api::{Features, GroupVersionKind, Release, codec, meta};
use xebec_apiserver_core::{
    RequestContext, User,
    limits::Extent,
    registry::{ResourceDescriptor, StatusRule, write::WriteRules},
};

use super::{Rejection, Stateless, decode, part};
use crate::{allocation, input::Input};

/// The YAML reader's memory: for aliases, whose limit is an estimate, and for each byte.
const YAML_BASE_BYTES: usize = 2 * xebec_yaml::ALIAS_BYTES_MAX;
const YAML_BYTES_PER_INPUT_BYTE: usize = 512;

pub(super) const JSON: Stateless = Stateless {
    seeds: || seeds(|sample| Ok(sample.object.to_string().into())),
    run: from_json,
    words: OBJECT_WORDS,
    is_text: true,
};
pub(super) const YAML: Stateless =
    Stateless { seeds: || Ok(vec![Input::one(0, POD_YAML)]), run: from_yaml, words: YAML_WORDS, is_text: true };
pub(super) const PROTOBUF: Stateless =
    Stateless { seeds: protobuf_seeds, run: from_protobuf, words: OBJECT_WORDS, is_text: false };

#[rustfmt::skip]
pub(super) const OBJECT_WORDS: &[&[u8]] = &[
    b"metadata", b"name", b"generateName", b"labels", b"managedFields", b"creationTimestamp", b"status",
    b"initContainers", b"ephemeralContainers", b"hostNetwork", b"clusterIP", b"clusterIPs", b"None",
    b"0000-01-01T00:00:00Z", b"9999-12-31T23:59:59+23:59", b"Ei", b"Ki", b"n", b"e", b"e-999999999", b"e999999999",
    b"-", b".", b"/", b"..", b"%", b"*", b"::", b"/0", b"/128", b"@every ", b"\0", b"\n", b"\xc3\xa9",
    b"null", b"fieldsV1", b"k8s\0",
];
#[rustfmt::skip]
const YAML_WORDS: &[&[u8]] = &[
    b"\n", b"\n  ", b": ", b"- ", b"? ", b"&a ", b"*a", b"*labels", b"<<: ", b"[", b"]", b"{", b"}", b",", b"|",
    b">-", b"\"", b"\'", b"#", b"---", b"...", b"!!binary ", b"!!float ", b"!!str ", b"~", b"yes", b"0x", b"0o7",
    b"1_0", b".inf", b".nan", b"1e999", b"\\u", b"\t", b"\xff\xfe", b"\xef\xbb\xbf",
];

const POD_YAML: &str = "---
apiVersion: v1
kind: Pod
metadata:
  name: 'web'  # a comment
  labels: &labels {app: web}
  annotations:
    <<: *labels
    note: |
      two
      lines
spec:
  hostNetwork: no
  priority: 0x10
  containers:
  - &first
    name: a
    image: \"nginx:1\"
    args: [-v, !!str 1]
  - {<<: *first, name: b}
";

/// A valid object and its kind.
pub(super) struct Sample {
    pub(super) descriptor: ResourceDescriptor,
    pub(super) object: Value,
}

/// An input's kind is an index into these. The first is a Pod, the second a Deployment.
static SAMPLES: LazyLock<Vec<Sample>> = LazyLock::new(|| {
    let objects: Vec<Value> =
        serde_json::from_str(include_str!("../../../seeds/objects.json")).expect("the seeds are JSON");
    let sample = |object: Value| {
        let api_version = meta::str_at(&object, &["apiVersion"]);
        let kind = meta::str_at(&object, &["kind"]);
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let gvk = GroupVersionKind::new(group, version, kind);
        let namespaced = !meta::namespace(&object).is_empty();
        Sample { descriptor: ResourceDescriptor::new(gvk, "objects", namespaced, StatusRule::Subresource), object }
    };
    objects.into_iter().map(sample).collect()
});

/// The sample that the kind of an input's first part selects.
pub(super) fn sample(input: &Input) -> &'static Sample {
    &SAMPLES[input.parts.first().map_or(0, |part| usize::from(part.kind)) % SAMPLES.len()]
}

/// One input per sample.
pub(super) fn seeds(encode: fn(&Sample) -> Result<Vec<u8>>) -> Result<Vec<Input>> {
    (0..).zip(SAMPLES.iter()).map(|(kind, sample)| Ok(Input::one(kind, encode(sample)?))).collect()
}

/// The protobuf mutator needs a bare message, so the envelope is added when the input is run.
fn protobuf_seeds() -> Result<Vec<Input>> {
    seeds(|Sample { descriptor, object }| {
        // A raw field, which holds JSON inside protobuf.
        let mut object = object.clone();
        object["metadata"]["managedFields"] = serde_json::json!([{"manager": "m", "operation": "Update", "fieldsType": "FieldsV1", "fieldsV1": {"f:a": {}}}]);
        Ok(codec::encode_protobuf(&descriptor.gvk, &codec::decode_value(&descriptor.gvk, &object)?.value)?)
    })
}

pub(super) fn context() -> RequestContext {
    let uid = "3f1c0b52-0000-4000-8000-000000000001".to_owned();
    let field_manager = "fuzz".to_owned();
    RequestContext { now: jiff::Timestamp::UNIX_EPOCH, uid, entropy: 1, user: User::new("fuzz", &[]), field_manager }
}

/// Defaults and validates a new object, and returns it as it is read back from the store.
pub(super) fn create(descriptor: &ResourceDescriptor, mut object: Value) -> Result<Value, Rejection> {
    descriptor.default(&mut object);
    WriteRules::new(descriptor, Features::of(Release::NEWEST)).before_create(&mut object, "default", &context(), 0)?;
    store(descriptor, &object)
}

/// Encodes an object as for the store, and reads it back: what can be stored must be readable.
pub(super) fn store(descriptor: &ResourceDescriptor, object: &Value) -> Result<Value, Rejection> {
    let read = match descriptor.custom {
        Some(_) => codec::decode_stored_json(object.to_string().as_bytes()),
        None => codec::decode_any(&codec::encode_envelope(&descriptor.gvk, object).map_err(Rejection::of)?),
    };
    Ok(read.expect("a stored object can be read"))
}

fn from_json(input: &Input) -> Result<(), Rejection> {
    let descriptor = &sample(input).descriptor;
    let decoded =
        decode(input.size_bytes(), |budget| codec::decode_json_within(&descriptor.gvk, part(input, 0), budget))?;
    create(descriptor, decoded.value).map(drop)
}

fn from_yaml(input: &Input) -> Result<(), Rejection> {
    let descriptor = &sample(input).descriptor;
    let (document, peak) = allocation::peak_of(|| xebec_yaml::read(part(input, 0)));
    assert!(peak <= YAML_BASE_BYTES + YAML_BYTES_PER_INPUT_BYTE * input.size_bytes(), "the reader took {peak} bytes");

    let value = document.map_err(Rejection::of)?.value;
    let decoded =
        decode(Extent::of(&value).bytes, |budget| codec::decode_value_within(&descriptor.gvk, &value, budget))?;
    create(descriptor, decoded.value).map(drop)
}

fn from_protobuf(input: &Input) -> Result<(), Rejection> {
    let descriptor = &sample(input).descriptor;
    let bytes = part(input, 0);
    drop(codec::decode_envelope(&[codec::MAGIC.as_slice(), bytes].concat()));
    let object = decode(bytes.len(), |budget| codec::decode_protobuf_within(&descriptor.gvk, bytes, budget))?;

    // The readers of stored objects have no budget: they see only what was accepted.
    let envelope = codec::wrap(&descriptor.gvk, bytes);
    drop(codec::protobuf_to_json(&envelope));
    drop(codec::decode_any(&envelope));
    create(descriptor, object).map(drop)
}
