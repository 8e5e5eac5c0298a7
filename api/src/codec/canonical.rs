//! Bringing a `Value` into the form that Go would print, in place where that is all it takes.
//!
//! Between the steps of a write an object is nearly canonical, and rebuilding it would be the largest cost of the write.
//! So one walk removes and adds zero values. At anything else (a wrong type, an unknown field, a quantity in another
//! notation) it gives up, having changed nothing that the codecs would notice, and they decide.

use serde_json::{Map, Value};

use super::protobuf_write::integer;
use super::scalar::{add_absent, is_omitted};
use super::{Budget, Decoded, Error, decode_protobuf, decode_value_within, encode_protobuf};
use crate::gvk::GroupVersionKind;
use crate::schema::{Container, Element, Field, Scalar, Schema, Special, Type, built_in_schema};
use crate::{Quantity, meta, time};

/// Levels of structs that are walked. Far below [`super::DEPTH_MAX`], so that the codecs alone enforce that.
const WALK_DEPTH_MAX: usize = 24;

/// Makes `value` what encoding it to protobuf and decoding it again would give.
///
/// # Errors
/// Those of [`encode_protobuf`].
pub fn canonicalize(gvk: &GroupVersionKind, value: &mut Value) -> Result<(), Error> {
    if !in_place(gvk, value, &Budget::new(Budget::UNLIMITED)) {
        *value = decode_protobuf(gvk, &encode_protobuf(gvk, value)?)?;
    }
    Ok(())
}

/// [`decode_value`](super::decode_value) for a value that the caller no longer needs.
///
/// # Errors
/// The same.
pub fn decode_owned(gvk: &GroupVersionKind, value: Value) -> Result<Decoded, Error> {
    decode_owned_within(gvk, value, &Budget::of_kind(gvk))
}

/// [`decode_owned`] within the caller's budget. What stays in place is not charged.
///
/// # Errors
/// The same.
pub fn decode_owned_within(gvk: &GroupVersionKind, mut value: Value, budget: &Budget<'_>) -> Result<Decoded, Error> {
    if in_place(gvk, &mut value, budget) {
        Ok(Decoded { value, strict: Vec::new() })
    } else {
        decode_value_within(gvk, &value, budget)
    }
}

/// Whether `value` is now what both JSON and protobuf decode to.
fn in_place(gvk: &GroupVersionKind, value: &mut Value, budget: &Budget<'_>) -> bool {
    let schema = built_in_schema();
    let is_done = match (schema.kind(gvk).filter(|ty| ty.has_type_meta()), value.as_object_mut()) {
        (Some(ty), Some(map)) => structure(schema, ty, map, 0, budget),
        _ => false,
    };
    if is_done {
        meta::set_gvk(value, gvk);
    }
    is_done
}

fn structure(schema: &Schema, ty: &Type, map: &mut Map<String, Value>, depth: usize, budget: &Budget<'_>) -> bool {
    if depth > WALK_DEPTH_MAX {
        return false;
    }

    let mut unset = Vec::new();
    for (name, value) in map.iter_mut() {
        let Some(field) = ty.field(name) else { return false };
        if field.number == 0 {
            // Protobuf has `apiVersion` and `kind` only in the envelope.
            if depth > 0 || !value.is_string() || !matches!(field.name, "apiVersion" | "kind") {
                return false;
            }
        } else if value.is_null() {
            unset.push(field.name);
        } else if !member(schema, field, value, depth, budget) {
            return false;
        } else if is_omitted(ty, field, value) {
            unset.push(field.name);
        } else if is_empty_collection(field, value) {
            // JSON keeps it, protobuf does not.
            return false;
        }
    }

    for name in unset {
        map.remove(name);
    }
    budget.charge(add_absent(schema, ty, map)).is_ok()
}

fn is_empty_collection(field: &Field, value: &Value) -> bool {
    match (field.container, value) {
        (Container::List, Value::Array(items)) => items.is_empty(),
        (Container::Map, Value::Object(entries)) => entries.is_empty(),
        _ => false,
    }
}

fn member(schema: &Schema, field: &Field, value: &mut Value, depth: usize, budget: &Budget<'_>) -> bool {
    let one = |value: &mut Value| element(schema, field.element, value, depth, budget);
    match (field.container, value) {
        (Container::One | Container::Pointer, value) => one(value),
        (Container::List, Value::Array(items)) => items.iter_mut().all(one),
        (Container::Map, Value::Object(entries)) => entries.values_mut().all(one),
        _ => false,
    }
}

fn element(schema: &Schema, element: Element, value: &mut Value, depth: usize, budget: &Budget<'_>) -> bool {
    match (element, value) {
        (Element::Scalar(Scalar::String), value) => value.is_string(),
        (Element::Scalar(Scalar::Bool), value) => value.is_boolean(),
        (Element::Scalar(Scalar::Double | Scalar::Bytes | Scalar::Any), _) => false,
        (Element::Scalar(scalar), value) => integer(scalar, value).is_some(),
        (Element::Type(id), value) => match (schema.get(id).special, value) {
            (None, Value::Object(map)) => structure(schema, schema.get(id), map, depth + 1, budget),
            (Some(special), Value::String(text)) => is_canonical_text(special, text),
            (Some(Special::IntOrString), value) => integer(Scalar::Int32, value).is_some(),
            _ => false,
        },
    }
}

fn is_canonical_text(special: Special, text: &str) -> bool {
    let time = || time::parse_time(text).ok().filter(|parsed| !time::is_zero(*parsed));
    match special {
        Special::IntOrString => true,
        Special::Quantity => text.parse::<Quantity>().is_ok_and(|quantity| quantity.to_string() == text),
        Special::Time => time().is_some_and(|parsed| time::format_time(parsed) == text),
        Special::MicroTime => time().is_some_and(|parsed| time::format_micro_time(parsed) == text),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_ordinary_pod_needs_no_codec() {
        let gvk = GroupVersionKind::new("", "v1", "Pod");
        let mut pod = json!({"metadata": {"name": "a", "labels": {}, "creationTimestamp": "2024-01-01T00:00:00Z"},
            "spec": {"hostNetwork": false, "affinity": null, "containers": [{"name": "c", "resources": {"limits": {"cpu": "1500m"}}}]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let expected = crate::codec::decode_value(&gvk, &pod).unwrap().value;
        assert!(in_place(&gvk, &mut pod, &Budget::new(Budget::OBJECT)));
        assert_eq!(pod, expected);
        pod["spec"]["containers"][0]["resources"]["limits"]["cpu"] = "1.5".into();
        assert!(!in_place(&gvk, &mut pod, &Budget::new(Budget::OBJECT)));
        assert_eq!(canonicalize(&gvk, &mut pod).map(|()| pod), Ok(expected));
    }
}
