//! Seeded schemas of custom resources, and the templates of their objects.
//!
//! A field keeps its name and its shape for a whole sequence. Its structure, such as its list type, and its constraints, such as
//! bounds and a default, follow from seeds of its own, which a change of the CRD replaces. Objects follow only the shape, so some
//! violate the schema, and stored ones come to violate it.
//!
//! Versions differ only in constraints: upstream cannot track the fields of an object that does not fit each manager's version.

use serde_json::{Map, Value, json};
use xebec_store_rng::SeededRng;

use super::template::{Drawer, Extent};

/// Levels of structs below `spec`.
const DEPTH_MAX: usize = 2;

#[derive(Clone)]
pub struct Field {
    name: String,
    shape: Shape,
    structure_seed: u64,
    constraints_seed: u64,
}

#[derive(Clone)]
enum Shape {
    Integer,
    Number,
    Text,
    Flag,
    IntOrString,
    Texts,
    TextMap,
    /// Any JSON object.
    Free,
    Struct(Vec<Field>),
    /// A list of structs that have a `name` beside these fields.
    Items(Vec<Field>),
}

/// Two to five fields.
pub fn draw_fields(rng: &mut SeededRng, depth: usize) -> Vec<Field> {
    let count = 2 + rng.below(if depth == 0 { 4 } else { 2 });
    let field = |index| {
        let (name, shape) = match rng.below(if depth < DEPTH_MAX { 13 } else { 8 }) {
            0 => ("count", Shape::Integer),
            1 => ("ratio", Shape::Number),
            2 => ("text", Shape::Text),
            3 => ("flag", Shape::Flag),
            4 => ("port", Shape::IntOrString),
            5 => ("tags", Shape::Texts),
            6 => ("map", Shape::TextMap),
            7 => ("free", Shape::Free),
            8 | 9 => ("part", Shape::Struct(draw_fields(rng, depth + 1))),
            _ => ("items", Shape::Items(draw_fields(rng, depth + 1))),
        };
        Field { name: format!("{name}{index}"), shape, structure_seed: rng.next(), constraints_seed: rng.next() }
    };
    (0..count).map(field).collect()
}

#[derive(Clone, Copy)]
pub enum Facet {
    Structure,
    Constraints,
}

/// Draws a facet of about half of the fields again.
pub fn change(fields: &mut [Field], facet: Facet, rng: &mut SeededRng) {
    for field in fields {
        match facet {
            _ if rng.one_in(2) => {}
            Facet::Structure => field.structure_seed = rng.next(),
            Facet::Constraints => field.constraints_seed = rng.next(),
        }
        if let Shape::Struct(inner) | Shape::Items(inner) = &mut field.shape {
            change(inner, facet, rng);
        }
    }
}

/// The schema of a struct with these fields. Now and then it lacks one, which is then pruned.
pub fn of_struct(fields: &[Field]) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    for field in fields {
        let mut structure = SeededRng::new(field.structure_seed);
        let mut constraints = SeededRng::new(field.constraints_seed);
        if structure.one_in(10) && !properties.is_empty() {
            continue;
        }
        if constraints.one_in(20) {
            required.push(field.name.as_str());
        }
        properties.insert(field.name.clone(), field.schema(&mut structure, &mut constraints));
    }

    if properties.values().any(keeps_unknown_fields) {
        required.clear();
    }
    json!({"type": "object", "properties": properties, "required": required})
}

/// The template of a struct with these fields.
pub fn template(fields: &[Field], repeats_keys: bool) -> Value {
    fields.iter().map(|field| (format!("{}?", field.name), field.template(repeats_keys))).collect()
}

/// The JSON paths of the fields, for printer columns.
pub fn paths(fields: &[Field]) -> Vec<String> {
    let path = |field: &Field| match &field.shape {
        Shape::Items(_) => format!(".spec.{}[*].name", field.name),
        _ => format!(".spec.{}", field.name),
    };
    fields.iter().map(path).collect()
}

/// Upstream never finds such a value unchanged, so a new constraint on it would reject every update of a stored object.
fn keeps_unknown_fields(schema: &Value) -> bool {
    schema.to_string().contains("x-kubernetes-preserve-unknown-fields")
}

fn remove_rules(schema: &mut Value) {
    if let Some(fields) = schema.as_object_mut() {
        fields.remove("x-kubernetes-validations");
        fields.values_mut().for_each(remove_rules);
    }
}

impl Field {
    fn schema(&self, structure: &mut SeededRng, constraints: &mut SeededRng) -> Value {
        let mut schema = self.shape.plain_schema();
        if structure.one_in(10) {
            schema["nullable"] = true.into();
        }

        let facets = [(structure, self.shape.structures(), false), (constraints, self.shape.constraints(), true)];
        for (rng, choices, is_constraint) in facets {
            if rng.percent(65) && !(is_constraint && keeps_unknown_fields(&schema)) {
                let addition = Drawer { rng, variant: 0 }.draw(&json!({"$one": choices}), Extent::Whole);
                json_patch::merge(&mut schema, &addition);
            }
        }

        if keeps_unknown_fields(&schema) && matches!(self.shape, Shape::Struct(_)) {
            schema["required"] = json!([]);
        }
        // Only the items of a keyed list have an old value.
        if schema["x-kubernetes-list-type"] != "map"
            && let Some(items) = schema.get_mut("items")
        {
            remove_rules(items);
        }
        schema
    }

    fn template(&self, repeats_keys: bool) -> Value {
        let list = |[a, b, c]: [Value; 3]| {
            let odd = if repeats_keys { json!([a, a]) } else { json!([]) };
            json!({"$usually": [{"$some": [a, b, c]}, odd, odd, []]})
        };
        let usual = match &self.shape {
            Shape::Integer => json!({"$one": [1, 2, 3, 0, 8]}),
            Shape::Number => json!({"$one": [0.5, 1, 2, 7.25]}),
            Shape::Text => json!({"$one": ["a", "b", "a", "long text", ""]}),
            Shape::Flag => json!({"$one": [true, false]}),
            Shape::IntOrString => json!({"$one": [80, "http", "50%"]}),
            Shape::Texts => list(["a", "b", "c"].map(Value::from)),
            Shape::TextMap => json!({"a?": {"$one": ["1", "2"]}, "b?": "1", "c?": "1"}),
            Shape::Free => json!({"a?": {"$one": [1, "x", [1, 2]]}, "b?": {"c?": 1, "d?": {"$one": [true, {"e": 1}]}}}),
            Shape::Struct(fields) => template(fields, repeats_keys),
            Shape::Items(fields) => {
                let item = |name: &str| {
                    let mut item = template(fields, repeats_keys);
                    item["name"] = name.into();
                    item
                };
                list(["a", "b", "c"].map(item))
            }
        };
        json!({"$usually": [usual, usual, usual, null]})
    }
}

impl Shape {
    fn plain_schema(&self) -> Value {
        let text = json!({"type": "string"});
        match self {
            Self::Integer => json!({"type": "integer"}),
            Self::Number => json!({"type": "number"}),
            Self::Text => text,
            Self::Flag => json!({"type": "boolean"}),
            Self::IntOrString => json!({"x-kubernetes-int-or-string": true}),
            Self::Texts => json!({"type": "array", "items": text}),
            Self::TextMap => json!({"type": "object", "additionalProperties": text}),
            Self::Free => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
            Self::Struct(fields) => of_struct(fields),
            Self::Items(fields) => {
                let mut item = of_struct(fields);
                item["properties"]["name"] = text;
                item["required"] = json!(["name"]);
                json!({"type": "array", "items": item, "maxItems": 8})
            }
        }
    }

    /// Templates of additions to the schema that change how values are merged or pruned.
    fn structures(&self) -> Value {
        let map_type = json!({"x-kubernetes-map-type": {"$one": ["atomic", "atomic", "granular"]}});
        match self {
            Self::Texts => json!([{"x-kubernetes-list-type": "set"}]),
            Self::TextMap | Self::Free => json!([map_type]),
            // Upstream lets an apply store unknown fields at any depth below one that preserves them, until they are read.
            Self::Struct(fields)
                if fields.iter().any(|field| matches!(field.shape, Self::Struct(_) | Self::Items(_))) =>
            {
                json!([map_type])
            }
            Self::Struct(_) => json!([map_type, map_type, {"x-kubernetes-preserve-unknown-fields": true}]),
            Self::Items(_) => json!([{"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]}]),
            _ => json!([{}]),
        }
    }

    /// Templates of the other additions.
    fn constraints(&self) -> Value {
        // The length bounds the estimated cost.
        let rule = |rule: &str| json!({"maxLength": 20, "x-kubernetes-validations": [{"rule": rule, "message?": "is not allowed"}]});
        match self {
            Self::Integer => {
                json!([{"default": 2}, {"maximum": 5}, {"minimum": 1}, {"format": "int32"}, rule("self >= oldSelf")])
            }
            Self::Number => json!([{"default": 1.5}, {"maximum": 5}, {"type": "integer"}]),
            Self::Text => json!([{"default": "a"}, {"enum": ["a", "b"]}, {"maxLength": 4}, {"pattern": "^[a-z]+$"},
                rule("self == oldSelf"), rule("self != 'b'")]),
            Self::Flag => json!([{"default": true}, {"default": false}]),
            Self::IntOrString => json!([{"default": 80}]),
            Self::Texts => json!([{"default": ["a"]}, {"maxItems": 2}, {}]),
            Self::TextMap => json!([{"default": {"a": "1"}}, {"maxProperties": 2}, {}]),
            Self::Free => json!([{}]),
            // A default must be valid.
            Self::Struct(fields) if of_struct(fields)["required"] != json!([]) => json!([{}]),
            Self::Struct(_) => json!([{"default": {}}, {"minProperties": 1}, {}]),
            Self::Items(_) => json!([{"maxItems": 2}, {}, {}]),
        }
    }
}
