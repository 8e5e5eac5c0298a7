//! Ownership across API versions (structured-merge-diff `merge.Updater`).
//!
//! A manager's fields are paths in the version that it wrote, and a conversion may rename, split or join them. So paths are never
//! translated. The objects are converted instead, and each manager is judged in its own version.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use xebec_api::{codec, meta};

use super::Target;
use crate::patch::fieldset::{FieldSet, Walk};
use crate::patch::managed_fields::{Entry, ownable};
use crate::patch::structured_merge::{replace_forbidden_nulls, without};

/// One version of a resource.
pub trait Version {
    fn target(&self) -> Target<'_>;
}

/// The other versions of the resource that is written.
pub trait Versions {
    /// `None` if the resource has no such version.
    fn descriptor(&self, api_version: &str) -> Option<Box<dyn Version>>;

    /// An object, in the version that it names, converted to `api_version`.
    fn convert(&self, object: &Value, api_version: &str) -> Value;
}

/// A target whose ownership follows fields through conversions.
pub fn across_versions<'a>(descriptor: &'a dyn Version, versions: &'a dyn Versions) -> Target<'a> {
    Target { versions: Some(versions), ..descriptor.target() }
}

/// What a write changes, and what it removes.
pub(super) type Changes = (FieldSet, FieldSet);

/// The versions of an object's managers other than the written one.
pub(super) struct OtherVersions<'a> {
    target: Target<'a>,
    descriptors: BTreeMap<String, Box<dyn Version>>,
}

impl<'a> OtherVersions<'a> {
    pub fn of(target: Target<'a>, entries: &[Entry]) -> Self {
        let written = target.gvk.api_version();
        let names: BTreeSet<_> =
            entries.iter().map(|entry| &entry.api_version).filter(|name| **name != written).collect();
        let descriptors = names.into_iter().filter_map(|name| Some((name.clone(), target.versions?.descriptor(name)?)));
        Self { target, descriptors: descriptors.collect() }
    }

    /// Adapts the entries to their versions' schemas, in which a list or a map may have become atomic since they were written.
    pub fn follow_schemas(&self, entries: &mut [Entry]) {
        if self.target.schema.is_none() {
            return;
        }
        for entry in entries {
            let target = self.target(&entry.api_version);
            if let Some(schema) = target.schema
                && target.gvk.api_version() == entry.api_version
            {
                entry.fields.collapse_atomic(schema);
            }
        }
    }

    /// The changes in each of these versions that one of `entries` is in.
    pub fn changes(&self, entries: &[Entry], new: &Value, old: &Value) -> BTreeMap<String, Changes> {
        let used = self.descriptors.keys().filter(|name| entries.iter().any(|entry| entry.api_version == **name));
        let changes = |name: &str| self.target(name).changes(&self.convert(new, name), &self.convert(old, name));
        used.map(|name| (name.clone(), changes(name))).collect()
    }

    /// Removes what an applier stated `previous`ly, unless one of `owners` has it.
    ///
    /// Everything that it stated goes first. Then each version's owners get their fields back. Last, whatever is missing but was
    /// not the applier's comes back too, such as the defaults in a struct that stays.
    pub fn prune(&self, merged: &mut Value, previous: &Entry, owners: &[&Entry]) {
        let version_of = |entry: &Entry| self.target(&entry.api_version).gvk.api_version();
        let last = version_of(previous);
        let mut owned: BTreeMap<String, FieldSet> = BTreeMap::new();
        for entry in owners {
            owned.entry(version_of(entry)).or_default().extend(&entry.fields);
        }

        let walk = self.target(&last).walk();
        let whole = self.convert(merged, &last);
        let stated = ownable(previous.fields.with_declared_fields(&whole, walk));
        let mut pruned = without(&whole, &stated, walk);

        let mut converted = whole.clone();
        for (version, owned) in owned.remove_entry(&last).into_iter().chain(owned) {
            let walk = self.target(&version).walk();
            converted = self.convert(&converted, &version);
            let missing = missing(&converted, &self.convert(&pruned, &version), walk);
            pruned = without(&converted, &missing.difference(&owned.with_declared_fields(&converted, walk)), walk);
        }

        let dropped = missing(&whole, &self.convert(&pruned, &last), walk).intersection(&stated);
        let mut result = without(&whole, &dropped, walk);
        replace_forbidden_nulls(&mut result, &whole, walk);
        *merged = self.convert(&result, &self.target.gvk.api_version());
    }

    fn target(&self, api_version: &str) -> Target<'_> {
        self.descriptors.get(api_version).map_or(self.target, |version| version.target())
    }

    /// Any version but these stands for the written one.
    fn convert(&self, object: &Value, api_version: &str) -> Value {
        let gvk = self.target(api_version).gvk;
        let wanted = gvk.api_version();
        let Some(versions) = self.target.versions.filter(|_| meta::api_version(object) != wanted) else {
            return object.clone();
        };

        let mut converted = versions.convert(object, &wanted);
        if self.target.schema.is_none() {
            // Upstream converts Go structs, which have their required fields also when those are zero.
            return codec::decode_value(gvk, &converted).map_or(converted, |decoded| decoded.value);
        }

        // The conversion itself restores the metadata that a webhook may not change.
        let metadata = converted["metadata"].take();
        restore_nulls(&mut converted, object);
        converted["metadata"] = metadata;
        converted
    }
}

/// The paths that `whole` has and `part` lacks. Those that never have an owner do not count.
fn missing(whole: &Value, part: &Value, walk: Walk<'_>) -> FieldSet {
    let paths = |object| FieldSet::of_value(object, walk).with_declared_fields(object, walk);
    ownable(paths(whole).difference(&paths(part)))
}

/// A conversion drops the nulls that a schema forbids, but for ownership a null is a value. The objects' depth bounds the recursion.
fn restore_nulls(converted: &mut Value, original: &Value) {
    match (converted, original) {
        (Value::Object(converted), Value::Object(original)) => {
            for (key, value) in original {
                match converted.get_mut(key) {
                    Some(field) => restore_nulls(field, value),
                    None if value.is_null() => drop(converted.insert(key.clone(), Value::Null)),
                    None => {}
                }
            }
        }
        (Value::Array(converted), Value::Array(original)) => {
            for (item, value) in converted.iter_mut().zip(original) {
                restore_nulls(item, value);
            }
        }
        _ => {}
    }
}
