//! Compares two versions of an object, field by field.
//!
//! There is no schema, since a CRD may be gone. The items of a list are matched by the fields that Kubernetes' types use as
//! keys, if those identify all items and their order has stayed. Any other list is one value. The differences are complete:
//! where a limit is reached, a larger part is compared as one value.

use crate::documents::{FieldDifference, FieldPath, FieldValue, PathStep};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Differences beyond which a part of the object is compared as one value.
const DIFFERENCES_MAX: usize = 10_000;
/// Steps of a path, likewise.
const PATH_STEPS_MAX: usize = 24;
/// The names in a path, likewise, in bytes. Each difference has a copy of them.
const PATH_BYTES_MAX: usize = 1024;

/// The fields of `metadata` that the API server sets.
const SERVER_METADATA: [&str; 7] = [
    "uid",
    "resourceVersion",
    "generation",
    "selfLink",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
];
/// Maps in which an empty one means the same as none, so that the first key and the last are differences of their own.
const STRING_MAPS: [&str; 6] = ["labels", "annotations", "data", "stringData", "binaryData", "nodeSelector"];
/// The fields that may identify the items of a list, in the order in which they are tried.
const LIST_KEYS: [&[&str]; 11] = [
    &["name"],
    &["mountPath"],
    &["port"],
    &["port", "protocol"],
    &["containerPort"],
    &["containerPort", "protocol"],
    &["type"],
    &["key"],
    &["key", "effect"],
    &["ip"],
    &["manager", "operation"],
];

/// Which parts of an object are compared. The default is what a person sets. The type, the UID, the resourceVersion, the
/// generation and the times of creation and deletion are never compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// Also `status`.
    pub status: bool,
    /// Also `metadata.managedFields`.
    pub managed_fields: bool,
}

impl Scope {
    fn has_root_field(self, name: &str) -> bool {
        !["apiVersion", "kind", "metadata"].contains(&name) && (self.status || name != "status")
    }

    fn has_metadata_field(self, name: &str) -> bool {
        !SERVER_METADATA.contains(&name) && (self.managed_fields || name != "managedFields")
    }
}

/// The fields in which two versions differ, with their values: [redact](crate::redact_differences) them before they are shown.
pub fn differences(before: &Value, after: &Value, scope: Scope) -> Vec<FieldDifference> {
    let mut comparison = Comparison::default();

    comparison.path.push(PathStep::Field("metadata".to_owned()));
    for (name, old, new) in fields(before.get("metadata"), after.get("metadata")) {
        if scope.has_metadata_field(name) {
            comparison.enter(PathStep::Field(name.to_owned()), old, new);
        }
    }
    comparison.path.clear();

    for (name, old, new) in fields(Some(before), Some(after)) {
        if scope.has_root_field(name) {
            comparison.enter(PathStep::Field(name.to_owned()), old, new);
        }
    }
    comparison.found
}

/// Whether two versions differ in what a person sets outside `metadata`. It copies no value.
pub(crate) fn differ_in_content(before: &Value, after: &Value) -> bool {
    fields(Some(before), Some(after)).any(|(name, old, new)| Scope::default().has_root_field(name) && old != new)
}

/// The same within `metadata`.
pub(crate) fn differ_in_metadata(before: &Value, after: &Value) -> bool {
    fields(before.get("metadata"), after.get("metadata"))
        .any(|(name, old, new)| Scope::default().has_metadata_field(name) && old != new)
}

/// The value at a path, if it is set.
pub fn get<'a>(object: &'a Value, path: &FieldPath) -> Option<&'a Value> {
    path.0.iter().try_fold(object, |value, step| match step {
        PathStep::Field(name) => value.get(name),
        PathStep::Item(keys) => {
            value.as_array()?.iter().find(|item| keys.iter().all(|(name, key)| item.get(name) == Some(key)))
        }
    })
}

/// Each field of either value, in the order of their names, with what it is in both.
fn fields<'a>(
    before: Option<&'a Value>,
    after: Option<&'a Value>,
) -> impl Iterator<Item = (&'a str, Option<&'a Value>, Option<&'a Value>)> {
    let maps = before.into_iter().chain(after).filter_map(Value::as_object);
    let names: BTreeSet<&str> = maps.flat_map(|map| map.keys()).map(String::as_str).collect();
    names.into_iter().map(move |name| (name, before.and_then(|it| it.get(name)), after.and_then(|it| it.get(name))))
}

#[derive(Default)]
struct Comparison {
    path: Vec<PathStep>,
    found: Vec<FieldDifference>,
}

impl Comparison {
    fn enter(&mut self, step: PathStep, before: Option<&Value>, after: Option<&Value>) {
        if before == after {
            return;
        }
        self.path.push(step);

        let start = self.found.len();
        if self.compare_parts(before, after).is_none() {
            self.found.truncate(start);
            let side = |value: Option<&Value>| value.cloned().map_or(FieldValue::Absent, FieldValue::Value);
            let path = FieldPath(self.path.clone());
            self.found.push(FieldDifference { path, before: side(before), after: side(after) });
        }
        self.path.pop();
    }

    /// `None` if the two are to be compared as one value.
    fn compare_parts(&mut self, before: Option<&Value>, after: Option<&Value>) -> Option<()> {
        if self.path.len() >= PATH_STEPS_MAX || self.path.iter().map(step_bytes).sum::<usize>() > PATH_BYTES_MAX {
            return None;
        }

        let has_fields = match (before, after) {
            (Some(Value::Array(old)), Some(Value::Array(new))) => return self.compare_items(old, new),
            (Some(Value::Object(_)), Some(Value::Object(_))) => true,
            (Some(Value::Object(only)), None) | (None, Some(Value::Object(only))) => self.is_string_map(only),
            _ => false,
        };
        if !has_fields {
            return None;
        }

        for (name, old, new) in fields(before, after) {
            self.enter_part(PathStep::Field(name.to_owned()), old, new)?;
        }
        Some(())
    }

    fn compare_items(&mut self, before: &[Value], after: &[Value]) -> Option<()> {
        let (names, old, new) =
            LIST_KEYS.iter().find_map(|names| Some((names, positions(before, names)?, positions(after, names)?)))?;

        // For each item that was, where it is now. The order of containers, variables and rules has a meaning.
        let mut moved: Vec<Option<usize>> = vec![None; before.len()];
        for (key, position) in &old {
            moved[*position] = new.get(key).copied();
        }
        if !moved.iter().flatten().is_sorted() {
            return None;
        }

        let step =
            |item: &Value| PathStep::Item(names.iter().map(|name| ((*name).to_owned(), item[*name].clone())).collect());
        for (item, position) in before.iter().zip(&moved) {
            self.enter_part(step(item), Some(item), position.map(|position| &after[position]))?;
        }

        let kept: BTreeSet<usize> = moved.into_iter().flatten().collect();
        for (_, item) in after.iter().enumerate().filter(|(position, _)| !kept.contains(position)) {
            self.enter_part(step(item), None, Some(item))?;
        }
        Some(())
    }

    /// `None` once there are too many differences.
    fn enter_part(&mut self, step: PathStep, before: Option<&Value>, after: Option<&Value>) -> Option<()> {
        self.enter(step, before, after);
        (self.found.len() <= DIFFERENCES_MAX).then_some(())
    }

    fn is_string_map(&self, map: &Map<String, Value>) -> bool {
        matches!(self.path.last(), Some(PathStep::Field(name)) if STRING_MAPS.contains(&name.as_str()))
            && !map.is_empty()
            && map.values().all(Value::is_string)
    }
}

fn step_bytes(step: &PathStep) -> usize {
    match step {
        PathStep::Field(name) => name.len(),
        PathStep::Item(keys) => keys.values().filter_map(Value::as_str).map(str::len).sum(),
    }
}

/// The position of each item by its key; `None` unless the fields `names` identify every item.
fn positions(items: &[Value], names: &[&str]) -> Option<BTreeMap<Vec<String>, usize>> {
    let mut positions = BTreeMap::new();
    for (position, item) in items.iter().enumerate() {
        let part = |name: &&str| item.get(*name).filter(|it| it.is_string() || it.is_number()).map(Value::to_string);
        let key: Vec<String> = names.iter().map(part).collect::<Option<_>>()?;
        if positions.insert(key, position).is_some() {
            return None;
        }
    }
    Some(positions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each difference as text. It also checks that [`get`] finds both of its values.
    fn compared(before: &Value, after: &Value, scope: Scope) -> Vec<String> {
        let line = |difference: &FieldDifference| {
            let [old, new] = [(before, &difference.before), (after, &difference.after)].map(|(object, side)| {
                let value = get(object, &difference.path);
                assert_eq!(value.cloned().map_or(FieldValue::Absent, FieldValue::Value), *side);
                value.map_or_else(|| "-".to_owned(), Value::to_string)
            });
            format!("{} {old} {new}", difference.path)
        };
        differences(before, after, scope).iter().map(line).collect()
    }

    fn of_spec(before: Value, after: Value) -> Vec<String> {
        compared(&json!({"spec": before}), &json!({"spec": after}), Scope::default())
    }

    #[test]
    fn only_what_a_person_sets_is_compared_unless_more_is_asked_for() {
        let version = |number: i64| {
            let metadata = json!({"resourceVersion": number, "generation": number, "managedFields": [number]});
            json!({"metadata": metadata, "spec": {"status": 1}, "status": {"ready": number}})
        };
        let (before, after) = (version(1), version(2));

        assert!(differences(&before, &after, Scope::default()).is_empty());
        assert!(!differ_in_content(&before, &after) && !differ_in_metadata(&before, &after));
        let all = Scope { status: true, managed_fields: true };
        assert_eq!(compared(&before, &after, all), ["metadata.managedFields [1] [2]", "status.ready 1 2"]);

        assert_eq!(of_spec(json!({"status": 1}), json!({"status": null})), ["spec.status 1 null"]);
    }

    #[test]
    fn the_last_label_is_a_field_of_its_own_and_a_removed_probe_is_one_value() {
        let before = json!({"metadata": {"labels": {"tier": "web"}}, "spec": {"probe": {"path": "/"}}});
        let after = json!({"metadata": {}, "spec": {}});

        let expected = [r#"metadata.labels.tier "web" -"#, r#"spec.probe {"path":"/"} -"#];
        assert_eq!(compared(&before, &after, Scope::default()), expected);
        assert!(differ_in_content(&before, &after) && differ_in_metadata(&before, &after));
    }

    #[test]
    fn items_are_matched_by_their_keys() {
        let before = json!([{"name": "log"}, {"name": "web", "image": "a"}]);
        let after = json!([{"name": "new"}, {"name": "web", "image": "b"}]);
        let expected = [
            r#"spec[name=log] {"name":"log"} -"#,
            r#"spec[name=web].image "a" "b""#,
            r#"spec[name=new] - {"name":"new"}"#,
        ];
        assert_eq!(of_spec(before, after), expected);

        let ports = |to: i64| json!([{"port": 53, "protocol": "TCP"}, {"port": 53, "protocol": "UDP", "to": to}]);
        assert_eq!(of_spec(ports(1), ports(2)), ["spec[port=53,protocol=UDP].to 1 2"]);
    }

    #[test]
    fn a_list_without_keys_or_in_a_new_order_is_one_value() {
        let (a, b) = (json!({"name": "a"}), json!({"name": "b"}));
        for (before, after) in
            [(json!([1]), json!([1, 2])), (json!([a, b]), json!([b, a])), (json!([a]), json!([a, a]))]
        {
            assert_eq!(of_spec(before.clone(), after.clone()), [format!("spec {before} {after}")]);
        }
    }

    #[test]
    fn beyond_a_limit_a_larger_part_is_one_value() {
        let many =
            |value: i64| Value::Object((0..=DIFFERENCES_MAX).map(|key| (key.to_string(), json!(value))).collect());
        let deep = |value: i64| (0..90).fold(json!(value), |inner, _| json!({"a": inner}));
        let steps = |before: Value, after: Value| -> Vec<usize> {
            let found = differences(&json!({"spec": before}), &json!({"spec": after}), Scope::default());
            found.iter().map(|difference| difference.path.0.len()).collect()
        };

        assert_eq!(steps(many(1), many(2)), [1]);
        assert_eq!(steps(deep(1), deep(2)), [PATH_STEPS_MAX]);
    }
}
