//! Zero values, and what of an object Go would print: shared by the JSON and the protobuf reader.

use serde_json::{Map, Value};

use super::Census;
use crate::schema::{Container, Element, Field, Presence, Scalar, Schema, Special, Type};

/// The zero value of an element as JSON prints it.
pub(super) fn zero(schema: &Schema, element: Element) -> Value {
    match element {
        Element::Scalar(Scalar::String) => Value::from(""),
        Element::Scalar(Scalar::Bool) => Value::Bool(false),
        Element::Scalar(Scalar::Int32 | Scalar::Int64 | Scalar::Uint32 | Scalar::Uint64 | Scalar::Double) => {
            Value::from(0)
        }
        Element::Scalar(Scalar::Bytes | Scalar::Any) => Value::Null,
        Element::Type(id) => {
            let ty = schema.get(id);
            match ty.special {
                Some(Special::Quantity) => Value::from("0"),
                Some(Special::Duration) => Value::from("0s"),
                Some(Special::IntOrString) => Value::from(0),
                Some(Special::SchemaOrBool) => Value::Bool(false),
                Some(_) => Value::Null,
                None => {
                    let mut map = Map::new();
                    add_absent(schema, ty, &mut map);
                    Value::Object(map)
                }
            }
        }
    }
}

/// Removes nulls, and the zero values that Go leaves out.
pub(super) fn remove_unset(schema: &Schema, ty: &Type, map: &mut Map<String, Value>) {
    for field in &ty.fields {
        if field.inline
            && let Element::Type(id) = field.element
        {
            remove_unset(schema, schema.get(id), map);
        } else if map.get(field.name).is_some_and(|value| value.is_null() || is_omitted(ty, field, value)) {
            map.remove(field.name);
        }
    }
}

/// Adds the zero values that Go always prints, and counts them.
pub(super) fn add_absent(schema: &Schema, ty: &Type, map: &mut Map<String, Value>) -> Census {
    let mut added = Census::default();
    for field in ty.printed.iter().map(|index| &ty.fields[usize::from(*index)]) {
        if field.inline
            && let Element::Type(id) = field.element
        {
            added = added.plus(add_absent(schema, schema.get(id), map));
        } else if !map.contains_key(field.name)
            && let Some(zero) = absent_value(schema, field)
        {
            added = added.plus(Census::of_zero(&zero));
            added.maps += usize::from(map.is_empty());
            map.insert(field.name.to_owned(), zero);
        }
    }
    added
}

/// Whether Go leaves this value of a field out.
pub(super) fn is_omitted(ty: &Type, field: &Field, value: &Value) -> bool {
    // HPAScalingRules has the one empty list that differs from an absent one: it is invalid, where an absent one has a default.
    field.presence != Presence::Keep && is_empty(field, value) && ty.name != "autoscaling.v2.HPAScalingRules"
}

/// What Go prints for a field that is nil, or was not there.
pub(super) fn absent_value(schema: &Schema, field: &Field) -> Option<Value> {
    let is_struct = field.container == Container::One
        && match field.element {
            // A list in Go, whatever it is in protobuf.
            Element::Type(id) => schema.get(id).special != Some(Special::Items),
            Element::Scalar(_) => false,
        };
    let printed = match field.presence {
        Presence::Keep => true,
        Presence::OmitEmpty => is_struct,
        Presence::OmitZero => false,
    };
    printed.then(|| if field.container == Container::One { zero(schema, field.element) } else { Value::Null })
}

/// Whether `omitempty` leaves this value out: never a pointer's, never a struct's.
fn is_empty(field: &Field, value: &Value) -> bool {
    match field.container {
        Container::Pointer => false,
        Container::List => value.as_array().is_some_and(Vec::is_empty),
        Container::Map => value.as_object().is_some_and(Map::is_empty),
        Container::One => match (field.element, value) {
            (Element::Scalar(_), Value::Bool(on)) => !on,
            (Element::Scalar(_), Value::String(text)) => text.is_empty(),
            (Element::Scalar(_), Value::Number(number)) => number.as_f64() == Some(0.0),
            // Items.
            (Element::Type(_), Value::Array(items)) => items.is_empty(),
            _ => false,
        },
    }
}
