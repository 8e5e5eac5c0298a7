//! Takes edits back field by field, with a three-way merge.
//!
//! A field that still has the value which the edits left gets its earlier one. A field with a third value is a conflict. The items
//! of a list are fields if something identifies them, such as a name; any other list is one value.

use crate::documents::PathStep;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use xebec_api::meta;

/// Levels of an object below which a part is merged as one value.
const DEPTH_MAX: usize = 64;
/// What no edit sets, or what is merged apart.
const KEPT: [&[&str]; 10] = [
    &["apiVersion"],
    &["kind"],
    &["status"],
    &["metadata", "uid"],
    &["metadata", "resourceVersion"],
    &["metadata", "generation"],
    &["metadata", "creationTimestamp"],
    &["metadata", "deletionTimestamp"],
    &["metadata", "deletionGracePeriodSeconds"],
    MANAGED_FIELDS,
];
const MANAGED_FIELDS: &[&str] = &["metadata", "managedFields"];
/// Maps whose entries are independent, so that none and an empty one are the same. A part of a struct may be invalid.
const STRING_MAPS: [&str; 6] = ["labels", "annotations", "data", "binaryData", "nodeSelector", "matchLabels"];
/// The fields that may identify a list's items, in the order in which they are tried. Each item must have the first.
const LIST_KEYS: [&[&str]; 9] = [
    &["mountPath"],
    &["uid"],
    &["name"],
    &["port", "protocol"],
    &["containerPort", "protocol"],
    &["type"],
    &["key", "effect"],
    &["ip"],
    &["manager", "operation", "subresource"],
];

/// An object before an edit, and after it.
pub(super) type Edit<'a> = (&'a Value, &'a Value);

/// Who wins a conflict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Winner {
    LaterChange,
    Undo,
}

/// `current` without `edits`, which are oldest first.
pub(super) fn revert(edits: &[Edit<'_>], current: &Value, winner: Winner) -> Value {
    let mut reverted = revert_part(edits, current, editable, winner);
    for path in KEPT {
        if let Some(value) = meta::get(current, path) {
            meta::set(&mut reverted, path, value.clone());
        }
    }

    // Otherwise the wrong writer would still own the fields, and the right one's next apply would be refused.
    let managers = |object: &Value| json!({ "entries": meta::list_at(object, MANAGED_FIELDS) });
    match meta::remove(&mut revert_part(edits, current, managers, Winner::LaterChange), &["entries"]) {
        Some(entries) if entries != json!([]) => meta::set(&mut reverted, MANAGED_FIELDS, entries),
        _ => {
            meta::remove(&mut reverted, MANAGED_FIELDS);
        }
    }
    reverted
}

/// Gives the field at `path` in `target` the value that it has in `source`, or none.
pub(super) fn copy_field(source: &Value, target: &mut Value, path: &[PathStep]) {
    match (path.split_first(), &mut *target) {
        (Some((PathStep::Field(name), rest)), Value::Object(map)) => {
            let value = source.get(name);
            if value.is_none() && rest.is_empty() {
                map.remove(name);
                return;
            }

            let part = map.entry(name.as_str()).or_insert_with(|| json!({}));
            copy_field(value.unwrap_or(&Value::Null), part, rest);
            if value.is_none() && part.as_object().is_some_and(Map::is_empty) {
                map.remove(name);
            }
        }
        (Some((PathStep::Item(keys), rest)), Value::Array(items)) => {
            let is_it = |item: &Value| keys.iter().all(|(name, key)| item.get(name) == Some(key));
            let value = source.as_array().into_iter().flatten().find(|item| is_it(item));
            match (value, items.iter().position(is_it)) {
                (Some(value), Some(position)) => copy_field(value, &mut items[position], rest),
                (Some(value), None) => items.push(value.clone()),
                (None, Some(position)) => drop(items.remove(position)),
                (None, None) => {}
            }
        }
        _ => target.clone_from(source),
    }
}

fn editable(object: &Value) -> Value {
    let mut editable = object.clone();
    for path in KEPT {
        meta::remove(&mut editable, path);
    }
    editable
}

/// The edits are first taken back from their own result. So a field that has its earliest value already is no conflict,
/// however often it was edited.
fn revert_part(edits: &[Edit<'_>], current: &Value, part: impl Fn(&Value) -> Value, winner: Winner) -> Value {
    let Some((_, last)) = edits.last() else { return part(current) };
    let top = Place { name: "", depth: 0, winner };
    let merged = |edited: &Value, wanted: &Value, current: &Value| {
        top.merge(Some(edited), Some(wanted), Some(current)).unwrap_or_default()
    };

    let edited = part(last);
    let wanted =
        edits.iter().rfold(edited.clone(), |later, (before, after)| merged(&part(after), &part(before), &later));
    merged(&edited, &wanted, &part(current))
}

/// A field of an object.
#[derive(Clone, Copy)]
struct Place<'a> {
    name: &'a str,
    depth: usize,
    winner: Winner,
}

impl Place<'_> {
    fn below(self, name: &str) -> Place<'_> {
        Place { name, depth: self.depth + 1, winner: self.winner }
    }

    /// `None` is an absent field.
    fn merge(self, edited: Option<&Value>, wanted: Option<&Value>, current: Option<&Value>) -> Option<Value> {
        if edited == wanted || current == wanted {
            return current.cloned();
        }
        if current == edited {
            return wanted.cloned();
        }

        let sides = [edited, wanted, current];
        if self.depth < DEPTH_MAX {
            if let Some(map) = self.merge_maps(sides) {
                let is_absent = map.is_empty() && STRING_MAPS.contains(&self.name);
                return (!is_absent).then_some(Value::Object(map));
            }
            if let Some(list) = self.merge_lists(sides) {
                return (!list.is_empty()).then_some(Value::Array(list));
            }
        }
        if self.winner == Winner::Undo { wanted.cloned() } else { current.cloned() }
    }

    /// `None` unless all sides are maps.
    fn merge_maps(self, sides: [Option<&Value>; 3]) -> Option<Map<String, Value>> {
        if !sides.iter().all(|side| side.map_or(STRING_MAPS.contains(&self.name), Value::is_object)) {
            return None;
        }

        let maps = sides.map(|side| side.and_then(Value::as_object));
        let names: BTreeSet<&String> = maps.into_iter().flatten().flat_map(Map::keys).collect();
        let mut merged = Map::new();
        for name in names {
            let [edited, wanted, current] = maps.map(|map| map?.get(name));
            if let Some(value) = self.below(name).merge(edited, wanted, current) {
                merged.insert(name.clone(), value);
            }
        }
        Some(merged)
    }

    /// `None` unless all sides are lists whose items have identities.
    fn merge_lists(self, sides: [Option<&Value>; 3]) -> Option<Vec<Value>> {
        if !sides.into_iter().flatten().all(Value::is_array) {
            return None;
        }

        let lists = sides.map(|side| side.and_then(Value::as_array).map_or(&[][..], Vec::as_slice));
        let by = |fields: &[&str]| {
            Some([Items::of(lists[0], fields)?, Items::of(lists[1], fields)?, Items::of(lists[2], fields)?])
        };
        let [edited, wanted, current] =
            if self.name == "finalizers" { by(&[])? } else { LIST_KEYS.into_iter().find_map(by)? };

        let order =
            if current.order == edited.order { wanted.order_with(&current) } else { current.order_with(&wanted) };
        let item = |id: &String| self.below("").merge(edited.get(id), wanted.get(id), current.get(id));
        Some(order.into_iter().filter_map(item).collect())
    }
}

/// A list's items by their identities.
struct Items<'a> {
    order: Vec<String>,
    by_id: BTreeMap<String, &'a Value>,
}

impl<'a> Items<'a> {
    /// `None` unless `fields` identify each item. Without fields, an item is its own identity.
    fn of(list: &'a [Value], fields: &[&str]) -> Option<Self> {
        let mut items = Self { order: Vec::new(), by_id: BTreeMap::new() };
        for item in list {
            let id = match fields.first() {
                None => item.to_string(),
                Some(first) if item[*first].is_null() => return None,
                Some(_) => fields.iter().map(|field| item[*field].clone()).collect::<Value>().to_string(),
            };
            if items.by_id.insert(id.clone(), item).is_some() {
                return None;
            }
            items.order.push(id);
        }
        Some(items)
    }

    fn get(&self, id: &str) -> Option<&'a Value> {
        self.by_id.get(id).copied()
    }

    /// This order, with each item that only `other` has behind the one that it follows there.
    fn order_with<'s>(&'s self, other: &'s Items<'_>) -> Vec<&'s String> {
        let mut followers: BTreeMap<Option<&String>, Vec<&String>> = BTreeMap::new();
        let mut previous = None;
        for id in &other.order {
            if self.by_id.contains_key(id) {
                previous = Some(id);
            } else {
                followers.entry(previous).or_default().push(id);
            }
        }

        let mut order = followers.remove(&None).unwrap_or_default();
        for id in &self.order {
            order.push(id);
            order.extend(followers.remove(&Some(id)).unwrap_or_default());
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The spec with later changes kept, and with them overwritten.
    fn reverted(before: Value, after: Value, current: Value) -> [Value; 2] {
        let [before, after, current] = [before, after, current].map(|spec| json!({"metadata": {}, "spec": spec}));
        [Winner::LaterChange, Winner::Undo].map(|winner| revert(&[(&before, &after)], &current, winner)["spec"].take())
    }

    fn named(names: &[&str]) -> Value {
        json!({"env": names.iter().map(|name| json!({"name": name})).collect::<Vec<_>>()})
    }

    #[test]
    fn only_a_field_with_a_third_value_is_a_conflict() {
        let [kept, overwritten] =
            reverted(json!({"a": 1, "b": 1, "c": 1}), json!({"a": 2, "b": 2, "c": 1}), json!({"a": 2, "b": 3, "c": 3}));

        assert_eq!(kept, json!({"a": 1, "b": 3, "c": 3}));
        assert_eq!(overwritten, json!({"a": 1, "b": 1, "c": 3}));
    }

    #[test]
    fn the_last_label_returns_beside_a_later_one() {
        let [kept, overwritten] = reverted(json!({"labels": {"a": "1"}}), json!({}), json!({"labels": {"b": "2"}}));

        assert_eq!(kept, json!({"labels": {"a": "1", "b": "2"}}));
        assert_eq!(kept, overwritten);
    }

    #[test]
    fn no_part_of_a_removed_struct_returns() {
        let [kept, overwritten] = reverted(json!({"probe": {"a": 1, "b": 1}}), json!({"probe": {"a": 1}}), json!({}));

        assert_eq!(kept, json!({}));
        assert_eq!(overwritten, json!({"probe": {"a": 1, "b": 1}}));
    }

    #[test]
    fn an_item_returns_to_its_place_and_a_later_one_stays() {
        let [kept, overwritten] =
            reverted(named(&["a", "b", "c"]), named(&["a", "c", "x"]), named(&["new", "a", "c", "x"]));

        assert_eq!(kept, named(&["new", "a", "b", "c"]));
        assert_eq!(kept, overwritten);
    }

    #[test]
    fn an_order_is_reverted_beside_a_later_edit_of_an_item() {
        let current = json!({"env": [{"name": "b", "value": "1"}, {"name": "a"}]});
        let [kept, _] = reverted(named(&["a", "b"]), named(&["b", "a"]), current);

        assert_eq!(kept, json!({"env": [{"name": "a"}, {"name": "b", "value": "1"}]}));
    }

    #[test]
    fn arguments_are_one_value_and_finalizers_a_set() {
        let with = |name: &str, items: &[&str]| json!({ name: items });
        let [kept, _] = reverted(with("args", &["a"]), with("args", &["a", "b"]), with("args", &["a", "b", "c"]));
        assert_eq!(kept, with("args", &["a", "b", "c"]));

        let [kept, _] = reverted(with("finalizers", &["a"]), json!({}), with("finalizers", &["c"]));
        assert_eq!(kept, with("finalizers", &["a", "c"]));
    }

    #[test]
    fn a_field_that_was_edited_twice_and_reverted_is_no_conflict() {
        let [first, second, third] = [1, 2, 3].map(|value| json!({"metadata": {}, "spec": value}));
        let edits = [(&first, &second), (&second, &third)];

        assert_eq!(revert(&edits, &third, Winner::LaterChange), first);
        assert_eq!(revert(&edits, &first, Winner::Undo), first);
    }

    #[test]
    fn the_ownership_of_fields_returns_and_the_status_stays() {
        let version = |manager: &str, number: i64| {
            let entry = json!({"manager": manager, "operation": "Apply", "fieldsV1": {"f:spec": {}}});
            json!({"metadata": {"generation": number, "managedFields": [entry]}, "spec": number, "status": number})
        };
        let (before, after) = (version("helm", 1), version("kubectl", 2));

        let reverted = revert(&[(&before, &after)], &after, Winner::LaterChange);
        assert_eq!(reverted["metadata"]["managedFields"], before["metadata"]["managedFields"]);
        assert_eq!([&reverted["spec"], &reverted["status"], &reverted["metadata"]["generation"]], [1, 2, 2]);
    }
}
