//! The entries of `metadata.managedFields` (apimachinery `managedfields/internal`).

use serde_json::{Map, Value, json};
use xebec_api::{GroupVersionKind, meta};

use super::apply::Writer;
use super::fieldset::FieldSet;
use crate::context::RequestContext;

pub(super) const APPLY: &str = "Apply";
pub(super) const UPDATE: &str = "Update";
const PATH: [&str; 2] = ["metadata", "managedFields"];
/// Most entries of the operation `Update`; older ones are merged into [`ANCIENT_CHANGES`].
const UPDATE_ENTRIES_MAX: usize = 10;
const ANCIENT_CHANGES: &str = "ancient-changes";
/// Metadata that has no owner.
const UNOWNED_METADATA: [&str; 8] =
    ["name", "namespace", "creationTimestamp", "selfLink", "uid", "generation", "managedFields", "resourceVersion"];

/// The fields that one manager owns through one operation and subresource.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub manager: String,
    pub operation: String,
    pub api_version: String,
    pub subresource: String,
    pub time: String,
    pub fields: FieldSet,
}

impl Entry {
    /// An entry of this request, still without fields.
    pub fn new(writer: Writer<'_>, operation: &str, gvk: &GroupVersionKind, ctx: &RequestContext) -> Self {
        Self {
            manager: writer.manager.to_owned(),
            operation: operation.to_owned(),
            api_version: gvk.api_version(),
            subresource: writer.subresource.to_owned(),
            time: ctx.now_text(),
            fields: FieldSet::default(),
        }
    }

    /// An applier is one manager in all API versions; an updater is one in each.
    pub fn is_same_manager(&self, other: &Self) -> bool {
        (&self.manager, &self.operation, &self.subresource) == (&other.manager, &other.operation, &other.subresource)
            && (self.operation == APPLY || self.api_version == other.api_version)
    }

    pub fn keep_time_of(&mut self, previous: Option<&Self>) {
        self.time = previous.map(|previous| previous.time.clone()).unwrap_or_default();
    }

    fn into_value(self) -> Value {
        let mut entry = Map::new();
        for (key, text) in [
            ("manager", self.manager.as_str()),
            ("operation", &self.operation),
            ("apiVersion", &self.api_version),
            ("time", &self.time),
            ("subresource", &self.subresource),
            ("fieldsType", "FieldsV1"),
        ] {
            if !text.is_empty() {
                entry.insert(key.to_owned(), text.into());
            }
        }

        entry.insert("fieldsV1".into(), self.fields.into_value());
        Value::Object(entry)
    }
}

/// A copy of an object without its managed fields, which are half of what copying it would cost.
pub fn without_managed_fields(object: &Value) -> Value {
    without_managed_fields_reusing(object, Value::Null, |_| false)
}

/// [`without_managed_fields`], which takes the top-level fields and the metadata that `similar` has in common with `object` from there:
/// comparing is several times cheaper than copying and dropping.
pub(crate) fn without_managed_fields_reusing(
    object: &Value,
    mut similar: Value,
    is_left_out: impl Fn(&str) -> bool,
) -> Value {
    let Some(map) = object.as_object() else { return object.clone() };

    let mut copy = Map::new();
    for (key, value) in map.iter().filter(|(key, _)| !is_left_out(key)) {
        let mut other = similar.get_mut(key).map(Value::take).unwrap_or_default();
        if key == PATH[0]
            && let Some(metadata) = value.as_object()
        {
            let mut kept = if let Value::Object(kept) = other { kept } else { Map::new() };
            kept.retain(|key, value| key != PATH[1] && metadata.get(key) == Some(value));
            for (key, value) in metadata.iter().rev() {
                if key != PATH[1] && !kept.contains_key(key) {
                    kept.insert(key.clone(), value.clone());
                }
            }
            other = Value::Object(kept);
        } else if other != *value {
            other = value.clone();
        }
        copy.insert(key.clone(), other);
    }
    Value::Object(copy)
}

/// The set without the paths that have no owner.
pub(super) fn ownable(mut fields: FieldSet) -> FieldSet {
    fields.remove(&["apiVersion"], true);
    fields.remove(&["kind"], true);
    fields.remove(&["metadata"], false);
    for field in UNOWNED_METADATA {
        fields.remove(&["metadata", field], true);
    }
    fields
}

pub(super) fn read(object: &Value) -> Vec<Entry> {
    let read = |entry: &Value| Entry {
        manager: meta::str_at(entry, &["manager"]).to_owned(),
        operation: meta::str_at(entry, &["operation"]).to_owned(),
        api_version: meta::str_at(entry, &["apiVersion"]).to_owned(),
        subresource: meta::str_at(entry, &["subresource"]).to_owned(),
        time: meta::str_at(entry, &["time"]).to_owned(),
        fields: FieldSet::from_value(&entry["fieldsV1"]),
    };
    meta::list_at(object, &PATH).iter().map(read).collect()
}

/// The entries that a client sent. `None` where it sent none or invalid ones: then the stored entries stay.
pub(super) fn sent(object: &Value) -> Option<Vec<Entry>> {
    let entries = meta::get(object, &PATH)?.as_array()?;
    let is_valid = |entry: &Value| {
        matches!(meta::str_at(entry, &["operation"]), APPLY | UPDATE)
            && !meta::api_version(entry).is_empty()
            && entry["fieldsType"] == "FieldsV1"
    };
    if *entries == [json!({})] {
        return Some(Vec::new());
    }
    entries.iter().all(is_valid).then(|| read(object))
}

pub(super) fn write(object: &mut Value, mut entries: Vec<Entry>) {
    entries.retain(|entry| !entry.fields.is_empty());
    sort(&mut entries);
    merge_oldest_updates(&mut entries);
    if entries.is_empty() {
        meta::remove(object, &PATH);
    } else {
        meta::set(object, &PATH, entries.into_iter().map(Entry::into_value).collect());
    }
}

/// Appliers first, then by time, as upstream sorts them.
fn sort(entries: &mut [Entry]) {
    fn key(entry: &Entry) -> [&str; 5] {
        [&entry.operation, &entry.time, &entry.manager, &entry.api_version, &entry.subresource]
    }
    entries.sort_by(|a, b| key(a).cmp(&key(b)));
}

/// Bounds the entries of an object that many clients update. Only entries of one API version can be merged.
fn merge_oldest_updates(entries: &mut Vec<Entry>) {
    let first = entries.partition_point(|entry| entry.operation == APPLY);
    let mut excess = (entries.len() - first).saturating_sub(UPDATE_ENTRIES_MAX);
    if excess == 0 {
        return;
    }

    let mut oldest_of_version = std::collections::HashMap::new();
    for entry in entries.split_off(first) {
        let oldest = *oldest_of_version.entry(entry.api_version.clone()).or_insert(entries.len());
        match entries.get_mut(oldest) {
            Some(bucket) if excess > 0 => {
                bucket.fields.extend(&entry.fields);
                bucket.manager = ANCIENT_CHANGES.into();
                bucket.subresource = String::new();
                bucket.time = entry.time;
                excess -= 1;
            }
            _ => entries.push(entry),
        }
    }

    sort(entries);
}

/// Restores the stored entries if only their times distinguish `new` from `old`, so that the write is a no-op. A
/// manager may have sent a value that is stored in another form, such as `0.5` for `500m`. `old` is the
/// `stored` object with its defaults.
pub(crate) fn keep_times_if_unchanged(new: &mut Value, old: &Value, stored: &Value) {
    fn same_except(new: &Value, old: &Value, skipped: &[&str]) -> bool {
        let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else { return false };
        let counts = |(key, _): &(&String, &Value)| !skipped.contains(&key.as_str());
        new.iter().filter(counts).eq(old.iter().filter(counts))
    }

    if !same_except(new, old, &["metadata"])
        || !same_except(&new["metadata"], &old["metadata"], &["managedFields", "resourceVersion"])
    {
        return;
    }

    let timeless = |object: &Value| {
        let mut entries: Vec<Entry> = read(object).into_iter().map(|e| Entry { time: String::new(), ..e }).collect();
        sort(&mut entries);
        entries
    };
    if let Some(entries) = meta::get(stored, &PATH)
        && timeless(new) == timeless(stored)
    {
        meta::set(new, &PATH, entries.clone());
    }
}
