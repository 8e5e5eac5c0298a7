//! A seeded generator of valid, extreme objects: the largest and smallest integers, long lists, far dates, zero and empty.
//!
//! It edits an ordinary object field by field, as the schema describes them, and keeps each edit that the API server's own
//! validation accepts.

#![forbid(unsafe_code)]

mod devices;
mod edits;
mod values;

use std::sync::LazyLock;

use anyhow::{Result, anyhow, ensure};
use serde_json::Value;
use xebec_api::{Features, Release, codec, meta};
use xebec_apiserver_core::{
    RequestContext, User,
    limits::Extent,
    registry::{ResourceDescriptor, StatusRule, write::WriteRules},
};
use xebec_store_rng::SeededRng;

use edits::Focus;

/// The edits that are tried on one object. Lists grow last, since each later edit validates them again.
const EDITS: [(Focus, usize); 4] = [(Focus::Any, 2), (Focus::Set, 2), (Focus::Number, 6), (Focus::Collection, 2)];
/// Largest object, in bytes of JSON: enough to show a quadratic cost, and quick to validate.
const OBJECT_BYTES_MAX: usize = 200_000;

/// A small cluster as it is stored, with statuses. Its objects refer to each other, and are in the namespace `default`.
pub fn ordinary() -> &'static [Value] {
    static OBJECTS: LazyLock<Vec<Value>> = LazyLock::new(|| admit_all(include_str!("ordinary.json")));
    &OBJECTS
}

/// A second cluster: one node with four devices, and a pending pod whose claim is satisfied only after backtracking.
pub fn with_devices() -> &'static [Value] {
    static OBJECTS: LazyLock<Vec<Value>> = LazyLock::new(|| admit_all(include_str!("devices.json")));
    &OBJECTS
}

fn admit_all(json: &str) -> Vec<Value> {
    let objects: Vec<Value> = serde_json::from_str(json).expect("the file is JSON");
    objects.iter().map(|object| admit(object, None).expect("an ordinary object is valid")).collect()
}

/// A valid `object` of a built-in kind with some fields set to extremes. Its name and UID stay.
pub fn extreme(object: &Value, seed: u64) -> Value {
    let mut rng = SeededRng::new(seed);
    let mut object = object.clone();

    // The edits below would mostly undo it.
    if let Some(costly) = devices::costly(&object, &mut SeededRng::new(!seed))
        && seed.is_multiple_of(2)
        && let Ok(costly) = admit(&costly, Some(&object))
    {
        return costly;
    }

    for focus in EDITS.into_iter().flat_map(|(focus, count)| std::iter::repeat_n(focus, count)) {
        if let Ok(edited) = admit(&edits::edited(&object, focus, &mut rng), Some(&object)) {
            object = edited;
        }
    }
    object
}

/// An extreme object of some namespaced kind, to be created in any namespace. Nothing keeps it from being deleted.
pub fn generate(seed: u64) -> Value {
    let mut rng = SeededRng::new(seed);
    let namespaced: Vec<&Value> = ordinary().iter().filter(|object| !meta::namespace(object).is_empty()).collect();
    let original = *rng.pick(&namespaced);
    let mut object = extreme(original, rng.next());

    meta::remove(&mut object, &["status"]);
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|field, _| matches!(field.as_str(), "name" | "labels" | "annotations"));
    }
    object
}

/// The object as it would be stored, if it can be created and its status can follow that of `before`.
fn admit(object: &Value, before: Option<&Value>) -> Result<Value> {
    ensure!(Extent::of(object).bytes <= OBJECT_BYTES_MAX, "too large");
    let namespace = meta::namespace(object);
    let descriptor =
        ResourceDescriptor::new(meta::gvk(object)?, "objects", !namespace.is_empty(), StatusRule::Subresource);
    let rules = WriteRules::new(&descriptor, Features::of(Release::OLDEST));
    let mut object = codec::decode_value(&descriptor.gvk, object)?.value;
    descriptor.default(&mut object);

    let validated = match before {
        Some(before) if before["status"] != object["status"] => {
            let [mut new, old] = [&object, before].map(|version| {
                let mut version = version.clone();
                meta::set_resource_version(&mut version, 1);
                version
            });
            rules.before_update(&mut new, &old, "status")
        }
        _ => rules.before_create(&mut object.clone(), namespace, &context(), 0),
    };
    validated.map_err(|status| anyhow!(status.message))?;
    Ok(codec::decode_any(&codec::encode_envelope(&descriptor.gvk, &object)?).expect("a stored object can be read"))
}

fn context() -> RequestContext {
    RequestContext {
        now: Default::default(),
        uid: "uid".to_owned(),
        entropy: 1,
        user: User::default(),
        field_manager: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generator_reaches_the_extremes_and_stays_valid() {
        let set = ordinary().iter().find(|object| meta::kind(object) == "StatefulSet").unwrap();
        let sets: Vec<Value> = (0..100).map(|seed| extreme(set, seed)).collect();

        assert!(sets.iter().any(|set| set["spec"]["ordinals"]["start"] == i32::MAX));
        assert!(sets.iter().any(|set| set["spec"]["replicas"] == i32::MAX));
        assert!(sets.iter().any(|set| Extent::of(set).census.values > 1000));
        assert!(sets.iter().all(|set| set["spec"]["replicas"].as_i64() >= Some(0)));
    }

    #[test]
    fn claims_get_costly_selectors_and_constraints_that_the_api_server_stores() {
        let claim = with_devices().iter().find(|object| meta::kind(object) == "ResourceClaim").unwrap();
        let claims: Vec<Value> = (0..200).step_by(2).map(|seed| extreme(claim, seed)).collect();

        for part in ["(?i)", "l.exists(a", ".replace(", "\"r31\""] {
            assert!(claims.iter().any(|claim| claim.to_string().contains(part)), "no claim has {part}");
        }
    }

    #[test]
    fn the_seed_determines_the_object() {
        assert_eq!(generate(7), generate(7));
        assert_ne!(generate(7), generate(8));
    }
}
