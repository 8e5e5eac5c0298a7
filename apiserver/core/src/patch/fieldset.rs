//! Sets of field paths, as `managedFields` records them (structured-merge-diff's `fieldpath.Set`, FieldsV1 form).

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use xebec_api::schema::{Container, Element, Field, ListType, Presence, Scalar, Type, built_in_schema};

use crate::custom::{self, Additional, Schema};

/// A set of paths into an object. A path element is `f:<field>`, `k:<keys as JSON>` or `v:<value as JSON>`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet(BTreeMap<String, Node>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Node {
    member: bool,
    below: FieldSet,
}

/// What is known of a value's fields.
#[derive(Clone, Copy)]
pub(super) enum Shape<'s> {
    /// Those of a struct; without one objects are granular and lists are not.
    Typed(Option<&'static Type>),
    /// Those of a CRD's schema.
    Custom(&'s Schema),
    /// The same, of a whole object: its metadata is like that of all objects.
    Object(&'s Schema),
}

/// What tells items apart.
#[derive(Clone, Copy)]
pub(super) enum Keys<'s> {
    Typed(&'static [&'static str]),
    Custom(&'s [String]),
}

/// How ownership goes on below a value.
#[derive(Clone, Copy)]
pub(super) enum Walk<'s> {
    /// One owner for the whole value.
    Leaf,
    /// Fields of a struct, or of anything in custom objects.
    Struct(Shape<'s>),
    /// Keys of a free map, whose values have this shape.
    FreeMap(Shape<'s>),
    /// Distinct scalars.
    Set,
    /// Items told apart by keys.
    Keyed(Keys<'s>, Shape<'s>),
}

/// The walk below a field; without schema objects are granular and lists are not.
pub(super) fn walk_field<'s>(shape: Shape<'s>, name: &str, value: &Value) -> Walk<'s> {
    let schema = match shape {
        Shape::Typed(Some(schema)) => schema,
        Shape::Object(_) if name == "metadata" => {
            return Walk::Struct(Shape::Typed(built_in_schema().by_name("meta.v1.ObjectMeta")));
        }
        Shape::Custom(schema) | Shape::Object(schema) if schema.field(name).is_some() => {
            return schema.field(name).map_or(Walk::Leaf, |below| walk_custom(below, value));
        }
        _ => return if value.is_object() { Walk::Struct(Shape::Typed(None)) } else { Walk::Leaf },
    };

    let Some(field) = schema.field(name) else { return Walk::Leaf };
    if field.atomic || field.map_type == Some("atomic") {
        return Walk::Leaf;
    }

    match (field.container, &field.list_type) {
        (Container::List, Some(ListType::Map(keys))) => {
            Walk::Keyed(Keys::Typed(keys), Shape::Typed(field.element_type()))
        }
        (Container::List, Some(ListType::Set)) => Walk::Set,
        (Container::List, _) => Walk::Leaf,
        (Container::Map, _) => Walk::FreeMap(Shape::Typed(granular(field))),
        (Container::One | Container::Pointer, _) => {
            granular(field).map_or(Walk::Leaf, |ty| Walk::Struct(Shape::Typed(Some(ty))))
        }
    }
}

fn granular(field: &'static Field) -> Option<&'static Type> {
    let atomic = |ty: &Type| ty.atomic && field.map_type != Some("granular");
    field.element_type().filter(|ty| ty.special.is_none() && !atomic(ty))
}

/// The walk below a value of a CRD's schema.
pub(super) fn walk_custom<'s>(schema: &'s Schema, value: &Value) -> Walk<'s> {
    match (value, &schema.list_type, &schema.items, &schema.additional) {
        _ if schema.atomic => Walk::Leaf,
        (Value::Object(_), ..) if schema.embedded => Walk::Struct(Shape::Object(schema)),
        (Value::Object(_), _, _, Additional::Schema(below)) => Walk::FreeMap(Shape::Custom(below)),
        (Value::Object(_), ..) => Walk::Struct(Shape::Custom(schema)),
        (Value::Array(_), custom::ListType::Set, ..) => Walk::Set,
        (Value::Array(_), custom::ListType::Map(keys), Some(items), _) => {
            Walk::Keyed(Keys::Custom(keys), Shape::Custom(items))
        }
        _ => Walk::Leaf,
    }
}

/// The walk below a value of a free map.
pub(super) fn walk_entry<'s>(shape: Shape<'s>, value: &Value) -> Walk<'s> {
    match shape {
        Shape::Custom(schema) | Shape::Object(schema) => walk_custom(schema, value),
        Shape::Typed(Some(_)) if value.is_object() => Walk::Struct(shape),
        Shape::Typed(_) => Walk::Leaf,
    }
}

/// The walk below a key of a struct or a free map.
pub(super) fn walk_key<'s>(walk: Walk<'s>, key: &str, value: &Value) -> Walk<'s> {
    match walk {
        Walk::Struct(shape) => walk_field(shape, key, value),
        Walk::FreeMap(shape) => walk_entry(shape, value),
        _ => Walk::Leaf,
    }
}

/// The path element of a list's item.
pub(super) fn item_element(walk: Walk<'_>, item: &Value) -> String {
    let Walk::Keyed(keys, shape) = walk else { return prefixed("v:", item) };

    // A key left out has its default: `{containerPort: 80}` and `{containerPort: 80, protocol: TCP}` are one port.
    let default = |key: &str| match shape {
        Shape::Typed(schema) => typed_default(schema?.field(key)?),
        Shape::Custom(schema) | Shape::Object(schema) => schema.properties.get(key)?.default.clone(),
    };
    let named = |key: &str| {
        let value = item.get(key).filter(|value| !value.is_null()).cloned().or_else(|| default(key));
        value.map(|value| (key.to_owned(), value))
    };

    let named: Map<String, Value> = match keys {
        Keys::Typed(keys) => keys.iter().filter_map(|key| named(key)).collect(),
        Keys::Custom(keys) => keys.iter().filter_map(|key| named(key)).collect(),
    };
    prefixed("k:", &Value::Object(named))
}

/// `Display` takes twice as long.
fn prefixed(prefix: &str, value: &Value) -> String {
    [prefix, &serde_json::to_string(value).expect("a Value has only strings as keys")].concat()
}

/// A field that Go always prints defaults to its zero value.
fn typed_default(field: &Field) -> Option<Value> {
    match (field.default, field.element) {
        (Some(text), _) => serde_json::from_str(text).ok(),
        _ if field.presence != Presence::Keep || field.container != Container::One => None,
        (None, Element::Scalar(Scalar::String)) => Some("".into()),
        (None, Element::Scalar(Scalar::Int32 | Scalar::Int64)) => Some(0.into()),
        _ => None,
    }
}

/// The walk below an item of a list. An item of an atomic type, such as an owner reference, has one owner.
pub(super) fn walk_item(walk: Walk<'_>) -> Walk<'_> {
    match walk {
        Walk::Keyed(_, Shape::Typed(Some(ty))) if ty.atomic => Walk::Leaf,
        Walk::Keyed(_, Shape::Custom(schema)) if schema.atomic => Walk::Leaf,
        Walk::Keyed(_, shape) => Walk::Struct(shape),
        _ => Walk::Leaf,
    }
}

/// The children of a value with their path elements and walks.
pub(super) fn children<'v, 's>(value: &'v Value, walk: Walk<'s>) -> Vec<(String, &'v Value, Walk<'s>)> {
    match (walk, value) {
        (Walk::Struct(shape), Value::Object(map)) => {
            map.iter().map(|(key, v)| (["f:", key].concat(), v, walk_field(shape, key, v))).collect()
        }
        (Walk::FreeMap(shape), Value::Object(map)) => {
            map.iter().map(|(key, v)| (["f:", key].concat(), v, walk_entry(shape, v))).collect()
        }
        (Walk::Set | Walk::Keyed(..), Value::Array(items)) => {
            items.iter().map(|v| (item_element(walk, v), v, walk_item(walk))).collect()
        }
        _ => Vec::new(),
    }
}

/// Whether a value is null, or a map or list without entries. Two such values are merged and compared as a whole.
pub(super) fn is_blank(value: &Value) -> bool {
    value.is_null() || value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty)
}

/// The items of a list by path element. A stored list may have several with one key.
fn grouped<'v>(list: &'v Value, walk: Walk<'_>) -> BTreeMap<String, Vec<&'v Value>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (element, item, _) in children(list, walk) {
        groups.entry(element).or_default().push(item);
    }
    groups
}

/// Whether a path element names a field that the schema declares, rather than an item or a key of a free map.
fn is_declared_field(walk: Walk<'_>, element: &str) -> bool {
    let (Walk::Struct(shape), Some(name)) = (walk, element.strip_prefix("f:")) else { return false };
    match shape {
        Shape::Typed(schema) => schema.is_some(),
        Shape::Object(_) if name == "metadata" => true,
        Shape::Custom(schema) | Shape::Object(schema) => schema.properties.contains_key(name),
    }
}

impl Node {
    fn is_empty(&self) -> bool {
        !self.member && self.below.is_empty()
    }
}

impl FieldSet {
    /// Every field an applied object states.
    pub(super) fn of_value(value: &Value, walk: Walk<'_>) -> Self {
        let nodes = children(value, walk).into_iter().map(|(element, child, below)| {
            let empty = child.is_null() || child.as_object().is_some_and(Map::is_empty);
            let member = empty || matches!(below, Walk::Leaf) || !is_declared_field(walk, &element);
            (element, Node { member, below: Self::of_value(child, below) })
        });
        Self(nodes.filter(|(_, node)| !node.is_empty()).collect())
    }

    /// The paths of this set that `value` has. A declared field counts as a member if anything below it does, so that a struct
    /// goes together with its defaults (structured-merge-diff `EnsureNamedFieldsAreMembers`).
    pub(super) fn with_declared_fields(&self, value: &Value, walk: Walk<'_>) -> Self {
        let nodes = children(value, walk).into_iter().filter_map(|(element, child, below)| {
            let node = self.0.get(&element)?;
            let member = node.member || is_declared_field(walk, &element);
            Some((element, Node { member, below: node.below.with_declared_fields(child, below) }))
        });
        Self(nodes.filter(|(_, node)| !node.is_empty()).collect())
    }

    /// What a write has added or changed, and what it has removed (structured-merge-diff `typed.Compare`).
    pub(super) fn of_changes(new: &Value, old: &Value, walk: Walk<'_>) -> (Self, Self) {
        if matches!(walk, Walk::Leaf) || !(new.is_object() || new.is_array() || old.is_object() || old.is_array()) {
            return Default::default();
        }

        let mut changed = Self::default();
        let mut removed = Self::default();
        let mut compare = |element: String, new: &[&Value], old: &[&Value]| {
            // Without a schema, a value's own type decides.
            let below =
                |value: &Value| element.strip_prefix("f:").map_or(walk_item(walk), |key| walk_key(walk, key, value));
            let paths_in = |value: &Value| match value {
                Value::Object(_) | Value::Array(_) => Self::of_changes(value, &Value::Null, below(value)).0,
                _ => Self::default(),
            };
            let node = match (new, old) {
                ([], _) => {
                    let below = if let [old] = old { paths_in(old) } else { Self::default() };
                    removed.0.insert(element, Node { member: true, below });
                    return;
                }
                ([new], []) => Node { member: true, below: paths_in(new) },
                ([new], [old]) if new.is_object() != old.is_object() && !new.is_null() && !old.is_null() => {
                    let gone = paths_in(old);
                    if !gone.is_empty() {
                        removed.0.insert(element.clone(), Node { member: false, below: gone });
                    }
                    Node { member: true, below: paths_in(new) }
                }
                ([new], [old]) if is_blank(new) && is_blank(old) => Node { member: true, below: Self::default() },
                // Beside a map or list with entries, a null stands for an empty one.
                ([new], [old]) if !matches!(below(if new.is_null() { old } else { new }), Walk::Leaf) => {
                    let (inner, gone) = Self::of_changes(new, old, below(if new.is_null() { old } else { new }));
                    if !gone.is_empty() {
                        removed.0.insert(element.clone(), Node { member: false, below: gone });
                    }
                    Node { member: false, below: inner }
                }
                // Items with the same key are owned as one, and without their fields.
                ([new], [_, _, ..]) => {
                    removed.0.insert(element.clone(), Node { member: true, below: Self::default() });
                    Node { member: true, below: paths_in(new) }
                }
                ([_, _, ..], [old]) => {
                    removed.0.insert(element.clone(), Node { member: true, below: paths_in(old) });
                    Node { member: true, below: Self::default() }
                }
                _ => Node { member: true, below: Self::default() },
            };
            if !node.is_empty() {
                changed.0.insert(element, node);
            }
        };

        if matches!(walk, Walk::Struct(_) | Walk::FreeMap(_)) {
            for (key, value) in new.as_object().into_iter().flatten() {
                let before = old.get(key);
                if before != Some(value) {
                    compare(["f:", key].concat(), &[value], before.as_slice());
                }
            }
            let gone = old.as_object().into_iter().flatten().filter(|(key, _)| new.get(key).is_none());
            for (key, value) in gone {
                compare(["f:", key].concat(), &[], &[value]);
            }
        } else {
            let mut before = grouped(old, walk);
            for (element, items) in grouped(new, walk) {
                let old_items = before.remove(&element).unwrap_or_default();
                if items != old_items {
                    compare(element, &items, &old_items);
                }
            }
            for (element, items) in before {
                compare(element, &[], &items);
            }
        }

        (changed, removed)
    }

    /// Removes the path of these field names, and with `recursive` everything below it.
    pub(super) fn remove(&mut self, fields: &[&str], recursive: bool) {
        let Some((first, rest)) = fields.split_first() else { return };
        let is_first = |(element, _): &(&String, _)| element.strip_prefix("f:") == Some(first);
        let Some((_, node)) = self.0.iter_mut().find(is_first) else { return };
        match rest {
            [] if recursive => *node = Node::default(),
            [] => node.member = false,
            _ => node.below.remove(rest, recursive),
        }
        if node.is_empty() {
            self.0.remove(&["f:", first].concat());
        }
    }

    /// Makes the owner of a part of an atomic list or map the owner of the whole (structured-merge-diff
    /// `typed.ReconcileFieldSetWithSchema`). As there, an object without declared fields is left alone.
    pub(super) fn collapse_atomic(&mut self, schema: &Schema) {
        for (element, node) in self.0.iter_mut().filter(|(_, node)| !node.below.is_empty()) {
            let below = element.strip_prefix("f:").map_or(schema.items.as_deref(), |name| schema.field(name));
            let Some(below) = below else { continue };

            let is_free = below.properties.is_empty() && !matches!(below.additional, Additional::Schema(_));
            if (below.atomic && !is_free) || (below.type_name == "array" && below.list_type == custom::ListType::Atomic)
            {
                *node = Node { member: true, below: Self::default() };
            } else {
                node.below.collapse_atomic(below);
            }
        }
    }

    /// Adds the other set's paths.
    pub(super) fn extend(&mut self, other: &Self) {
        for (key, node) in &other.0 {
            let own = self.0.entry(key.clone()).or_default();
            own.member |= node.member;
            own.below.extend(&node.below);
        }
    }

    /// Reads FieldsV1.
    pub fn from_value(fields: &Value) -> Self {
        // Collecting would copy and sort them first, here and in `into_value`.
        let mut set = Self::default();
        for (key, value) in fields.as_object().into_iter().flatten().filter(|(key, _)| *key != ".") {
            let leaf = value.as_object().is_none_or(Map::is_empty);
            set.0
                .insert(key.clone(), Node { member: leaf || value.get(".").is_some(), below: Self::from_value(value) });
        }
        set
    }

    /// Writes FieldsV1.
    pub fn to_value(&self) -> Value {
        self.clone().into_value()
    }

    pub(super) fn into_value(self) -> Value {
        let mut entries = Map::new();
        // From the last, so that each search for a place ends at its first comparison.
        for (key, Node { member, below }) in self.0.into_iter().rev() {
            let needs_dot = member && !below.is_empty();
            let mut value = below.into_value();
            if needs_dot {
                value["."] = json!({});
            }
            entries.insert(key, value);
        }
        Value::Object(entries)
    }

    /// [`Self::difference`], or with `recursive` [`Self::recursive_difference`], in place: it costs the size of `other`.
    pub(super) fn subtract(&mut self, other: &Self, recursive: bool) {
        for (key, theirs) in &other.0 {
            let Some(node) = self.0.get_mut(key) else { continue };
            node.member &= !theirs.member;
            node.below.subtract(&theirs.below, recursive);
            if node.is_empty() || (recursive && theirs.member) {
                self.0.remove(key);
            }
        }
    }

    /// Whether there is no path in it.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Both sets' paths.
    pub fn union(&self, other: &Self) -> Self {
        let mut all = self.clone();
        all.extend(other);
        all
    }

    /// Paths of this set that are in the other, too.
    pub fn intersection(&self, other: &Self) -> Self {
        self.filtered(|key, node| {
            other.0.get(key).map_or_else(Node::default, |o| Node {
                member: node.member && o.member,
                below: node.below.intersection(&o.below),
            })
        })
    }

    /// Paths of this set that are not in the other.
    pub fn difference(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.subtract(other, false);
        rest
    }

    /// Paths of this set that are neither in the other nor below one of its members.
    pub fn recursive_difference(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.subtract(other, true);
        rest
    }

    fn filtered(&self, keep: impl Fn(&str, &Node) -> Node) -> Self {
        let nodes = self.0.iter().map(|(key, node)| (key.clone(), keep(key, node)));
        Self(nodes.filter(|(_, node)| !node.is_empty()).collect())
    }

    /// The set below a path element, and whether the element itself is a member.
    pub(super) fn below(&self, element: &str) -> Option<(bool, &Self)> {
        self.0.get(element).map(|node| (node.member, &node.below))
    }

    /// The paths in upstream's notation: `.spec.containers[name="c"].image`.
    pub fn paths(&self) -> Vec<String> {
        let mut out = Vec::new();
        self.write_paths("", &mut out);
        out
    }

    fn write_paths(&self, prefix: &str, out: &mut Vec<String>) {
        for (key, node) in &self.0 {
            let path = format!("{prefix}{}", shown(key));
            node.below.write_paths(&path, out);
            if node.member {
                out.push(path);
            }
        }
    }
}

/// A path element in upstream's notation.
pub(super) fn shown(element: &str) -> String {
    match element.split_once(':') {
        Some(("f", name)) => format!(".{name}"),
        Some(("k", keys)) => {
            let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
            let pairs: Vec<String> = keys.iter().map(|(k, v)| format!("{k}={v}")).collect();
            format!("[{}]", pairs.join(","))
        }
        Some(("v", value)) => format!("[={value}]"),
        _ => element.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_survive_their_written_form() {
        let fields =
            json!({"f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {".": {}, "f:image": {}}}, "f:replicas": {}}});
        let set = FieldSet::from_value(&fields);
        assert_eq!(set.to_value(), fields);
        assert_eq!(
            set.paths(),
            [".spec.containers[name=\"c\"].image", ".spec.containers[name=\"c\"]", ".spec.replicas"]
        );
        let image = FieldSet::from_value(&json!({"f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {"f:image": {}}}}}));
        assert_eq!(set.intersection(&image), image);
        assert_eq!(set.difference(&image).union(&image), set);
        assert!(set.difference(&set).is_empty());
    }

    #[test]
    fn a_field_may_be_granular_though_its_type_is_atomic() {
        let types = xebec_api::schema::built_in_schema().types();
        let walk = |ty: &str, field: &str| {
            walk_field(Shape::Typed(types.iter().find(|known| known.name == ty)), field, &json!({"name": "a"}))
        };
        assert!(matches!(walk("core.v1.PersistentVolumeSpec", "claimRef"), Walk::Struct(Shape::Typed(Some(_)))));
        assert!(matches!(walk("core.v1.Event", "involvedObject"), Walk::Leaf));
    }
}
