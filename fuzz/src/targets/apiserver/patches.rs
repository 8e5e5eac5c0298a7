//! The four patch types, applied to a stored sample object.

use anyhow::Result;
use serde_json::{Value, json};
use xebec_api::{Features, GroupVersionKind, Release, meta};
use xebec_apiserver_core::{
    patch::{
        PatchError,
        apply::{Writer, apply, track_update},
        json_patch, merge_patch, strategic_merge_patch,
    },
    registry::{ResourceDescriptor, write::WriteRules},
};

use super::{
    Rejection, Stateless, json_part,
    objects::{self, OBJECT_WORDS, Sample, context, create, sample, store},
};
use crate::input::{Input, Part};

pub(super) const JSON: Stateless = Stateless {
    seeds: json_seeds,
    run: |input| patch(input, |_, object, patch| json_patch(object, patch)),
    words: JSON_WORDS,
    is_text: true,
};
pub(super) const MERGE: Stateless = Stateless {
    seeds: merge_seeds,
    run: |input| patch(input, |_, object, patch| merge_patch(object, patch)),
    words: OBJECT_WORDS,
    is_text: true,
};
pub(super) const STRATEGIC: Stateless = Stateless {
    seeds: strategic_seeds,
    run: |input| patch(input, strategic_merge_patch),
    words: STRATEGIC_WORDS,
    is_text: true,
};
pub(super) const APPLY: Stateless =
    Stateless { seeds: apply_seeds, run: apply_twice, words: OBJECT_WORDS, is_text: true };

#[rustfmt::skip]
const JSON_WORDS: &[&[u8]] = &[
    b"add", b"remove", b"replace", b"move", b"copy", b"test", b"op", b"path", b"from", b"value", b"/", b"/-", b"/0",
    b"/-1", b"/00", b"~", b"~0", b"~1", b"/spec", b"/metadata",
];
#[rustfmt::skip]
const STRATEGIC_WORDS: &[&[u8]] = &[
    b"$patch", b"delete", b"replace", b"merge", b"$retainKeys", b"$setElementOrder/containers",
    b"$setElementOrder/env", b"$setElementOrder/finalizers", b"$deleteFromPrimitiveList/finalizers",
    b"$deleteFromPrimitiveList/args", b"name", b"containers", b"env", b"ports",
];

/// The index of the Deployment among the samples.
const DEPLOYMENT: u16 = 1;

fn json_seeds() -> Result<Vec<Input>> {
    let patch = json!([
        {"op": "test", "path": "/spec/replicas", "value": 3},
        {"op": "replace", "path": "/spec/replicas", "value": 4},
        {"op": "add", "path": "/spec/template/spec/containers/0/env/-", "value": {"name": "B"}},
        {"op": "copy", "from": "/spec/selector/matchLabels", "path": "/metadata/labels"},
        {"op": "move", "from": "/metadata/labels/app", "path": "/metadata/labels/example.com~1app"},
        {"op": "remove", "path": "/spec/strategy"},
    ]);
    // Each copy doubles the object; the copies are removed again.
    let copy = json!({"op": "copy", "from": "/spec", "path": "/spec/copy"});
    let copies = json!([copy, copy, {"op": "remove", "path": "/spec/copy"}]);
    Ok([patch, copies].map(|patch| Input::one(DEPLOYMENT, patch.to_string())).into())
}

fn merge_seeds() -> Result<Vec<Input>> {
    let mut seeds = objects::seeds(|sample| Ok(json!({"metadata": sample.object["metadata"]}).to_string().into()))?;
    let patch =
        json!({"spec": {"strategy": null, "template": {"spec": {"containers": [{"name": "b", "image": "i"}]}}}});
    seeds.push(Input::one(DEPLOYMENT, patch.to_string()));
    Ok(seeds)
}

fn strategic_seeds() -> Result<Vec<Input>> {
    let pod = json!({"$setElementOrder/containers": [{"name": "b"}, {"name": "a"}],
        "containers": [{"name": "b", "image": "i"}, {"name": "a", "env": [{"name": "A", "$patch": "delete"}]}]});
    let spec = json!({"strategy": {"$retainKeys": ["type"], "type": "Recreate"}, "template": {"spec": pod}});
    let metadata =
        json!({"$deleteFromPrimitiveList/finalizers": ["example.com/hold"], "labels": {"$patch": "replace", "a": "b"}});
    Ok(vec![
        Input::one(DEPLOYMENT, json!({"spec": spec}).to_string()),
        Input::one(0, json!({"metadata": metadata}).to_string()),
    ])
}

fn apply_seeds() -> Result<Vec<Input>> {
    let mut seeds = objects::seeds(|sample| Ok(sample.object.to_string().into()))?;
    for seed in &mut seeds {
        seed.parts.push(Part::new(0, seed.parts[0].bytes.clone()));
    }
    Ok(seeds)
}

fn writer(manager: &str) -> Writer<'_> {
    Writer { manager, subresource: "" }
}

fn patch(
    input: &Input,
    patch: fn(&GroupVersionKind, &Value, &Value) -> Result<Value, PatchError>,
) -> Result<(), Rejection> {
    let Sample { descriptor, object } = sample(input);
    let document = json_part(input, 0)?;

    let mut stored = create(descriptor, descriptor.decode_object(object.clone()).map_err(Rejection::of)?.value)?;
    track_update(descriptor, &mut stored, None, writer("creator"), &context());
    meta::set_resource_version(&mut stored, 7);

    let patched = patch(&descriptor.gvk, &stored, &document).map_err(Rejection::of)?;
    let mut new = descriptor.decode_object(patched).map_err(Rejection::of)?.value;
    track_update(descriptor, &mut new, Some(&stored), writer("patcher"), &context());
    update(descriptor, new, &stored)
}

/// One manager creates the object from the first part; another applies the second, with force unless its kind is odd.
fn apply_twice(input: &Input) -> Result<(), Rejection> {
    let descriptor = &sample(input).descriptor;
    let first = apply(descriptor, None, &json_part(input, 0)?, writer("first"), false, &context())?;
    let mut stored = create(descriptor, descriptor.decode_object(first).map_err(Rejection::of)?.value)?;
    meta::set_resource_version(&mut stored, 7);
    let force = input.parts.get(1).is_some_and(|part| part.kind % 2 == 0);
    let second = apply(descriptor, Some(&stored), &json_part(input, 1)?, writer("second"), force, &context())?;
    update(descriptor, descriptor.decode_object(second).map_err(Rejection::of)?.value, &stored)
}

fn update(descriptor: &ResourceDescriptor, mut new: Value, stored: &Value) -> Result<(), Rejection> {
    descriptor.default(&mut new);
    WriteRules::new(descriptor, Features::of(Release::NEWEST)).before_update(&mut new, stored, "")?;
    store(descriptor, &new).map(drop)
}
