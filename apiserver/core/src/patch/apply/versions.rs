//! Ownership across API versions (structured-merge-diff `merge.Updater`).
//!
//! A manager's fields are paths in the version that it wrote, and a conversion may rename, split or join them. So paths are never
//! translated. The objects are converted instead, and each manager is judged in its own version.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Target;
use crate::patch::fieldset::FieldSet;
use crate::patch::managed_fields::Entry;
use crate::patch::structured_merge::prune;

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
    pub fn prune(&self, merged: &mut Value, previous: &Entry, owners: &[&Entry]) {
        let mut kept = FieldSet::default();
        for entry in owners {
            kept.extend(&entry.fields);
        }
        if self.descriptors.is_empty() {
            return prune(merged, &previous.fields, &kept, self.target.walk());
        }

        let mut pruned = self.convert(merged, &previous.api_version);
        prune(&mut pruned, &previous.fields, &kept, self.target(&previous.api_version).walk());

        // That may have removed what others own under another name. In each version, start again from the whole object.
        let names: BTreeSet<_> = owners.iter().map(|entry| &entry.api_version).collect();
        for name in names.into_iter().filter(|name| **name != previous.api_version) {
            let walk = self.target(name).walk();
            let mut kept = FieldSet::of_value(&self.convert(&pruned, name), walk);
            for entry in owners.iter().filter(|entry| entry.api_version == *name) {
                kept.extend(&entry.fields);
            }

            pruned = self.convert(merged, name);
            let removed = FieldSet::of_value(&pruned, walk).difference(&kept);
            prune(&mut pruned, &removed, &kept, walk);
        }
        *merged = self.convert(&pruned, &self.target.gvk.api_version());
    }

    fn target(&self, api_version: &str) -> Target<'_> {
        self.descriptors.get(api_version).map_or(self.target, |version| version.target())
    }

    /// Any version but these stands for the written one.
    fn convert(&self, object: &Value, api_version: &str) -> Value {
        let wanted = self.target(api_version).gvk.api_version();
        match self.target.versions {
            Some(versions) if xebec_api::meta::api_version(object) != wanted => versions.convert(object, &wanted),
            _ => object.clone(),
        }
    }
}
