//! Reading stored protobuf without building the whole `Value`: straight to JSON text, or only some fields.

use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::protobuf_read::{Limits, element, entry, field_into, is_varint, message};
use super::scalar::{absent_value, add_absent, is_omitted};
use super::wire::{Reader, Wire};
use super::{DEPTH_MAX, Error, decode_envelope};
use crate::schema::{Container, Element, Field, Scalar, Schema, Type, built_in_schema};

/// The JSON of an enveloped object, without `apiVersion` and `kind`: what [`super::decode_any`] gives, with the fields in
/// Go's order. `None` for an encoding that Go does not write, and for invalid bytes; `decode_any` decides about those.
pub fn protobuf_to_json(envelope: &[u8]) -> Option<Vec<u8>> {
    let (ty, raw) = open(envelope).ok()?;
    let mut writer = Writer { schema: built_in_schema(), out: Vec::with_capacity(2 * raw.len()), read: Vec::new() };
    writer.object(ty, raw, DEPTH_MAX)?;
    Some(writer.out)
}

/// The scalars of an enveloped object's first two levels, and in full the fields there that are named in `whole`. The
/// rest is skipped without being read.
pub fn decode_outline(envelope: &[u8], whole: &[&str]) -> Result<Value, Error> {
    let (ty, raw) = open(envelope)?;
    outline(built_in_schema(), ty, raw, whole, true)
}

/// An enveloped object without the fields, at any depth, that have one of the `skipped` names. It also lacks
/// `apiVersion`, `kind` and the zero values that Go prints for unset fields.
pub fn decode_without(envelope: &[u8], skipped: &[&str]) -> Result<Value, Error> {
    let (ty, raw) = open(envelope)?;
    let mut map = Map::new();
    fields_without(ty, raw, skipped, &mut map, DEPTH_MAX)?;
    Ok(Value::Object(map))
}

/// The value of an enveloped object at a path of field names; `Null` if it has none.
pub fn decode_at(envelope: &[u8], path: &[&str]) -> Result<Value, Error> {
    let (mut ty, _) = open(envelope)?;
    let Some((name, parents)) = path.split_last() else { return super::decode_any(envelope) };
    for parent in parents {
        let Some(below) = ty.field(parent).and_then(Field::element_type) else { return Ok(Value::Null) };
        ty = below;
    }
    let Some(field) = ty.field(name) else { return Ok(Value::Null) };

    let mut map = Map::new();
    for wire in occurrences(envelope, path).ok_or(Error::Protobuf("the path cannot be read"))? {
        field_into(built_in_schema(), (ty, field), wire, &mut map, true, Limits::trusted(DEPTH_MAX))?;
    }
    Ok(map.remove(*name).unwrap_or_default())
}

/// Whether two enveloped objects have the same bytes at a path of field names; `false` if either cannot be read.
pub fn is_same_at(first: &[u8], second: &[u8], path: &[&str]) -> bool {
    occurrences(first, path).is_some_and(|found| Some(found) == occurrences(second, path))
}

fn occurrences<'a>(envelope: &'a [u8], path: &[&str]) -> Option<Vec<Wire<'a>>> {
    let (ty, raw) = open(envelope).ok()?;
    let mut ty = Some(ty);
    let mut found = vec![Wire::Bytes(raw)];
    for name in path {
        let field = ty?.fields.iter().find(|field| field.name == *name)?;
        for parent in std::mem::take(&mut found) {
            let mut reader = Reader::new(message(parent).ok()?).ok()?;
            while let Some((number, wire)) = reader.next().ok()? {
                found.extend((number == field.number).then_some(wire));
            }
        }
        ty = field.element_type();
    }
    Some(found)
}

pub(super) fn open(envelope: &[u8]) -> Result<(&'static Type, &[u8]), Error> {
    let unknown = decode_envelope(envelope)?;
    if !unknown.content_type.is_empty() {
        return Err(Error::NotProtobuf);
    }

    let schema = built_in_schema();
    if let Some(id) = schema.kind_id_in(unknown.api_version, unknown.kind) {
        return Ok((schema.get(id), unknown.raw));
    }

    // Parsing tells an invalid `apiVersion` from an unknown kind, and accepts `/v1`.
    let gvk = unknown.gvk()?;
    Ok((schema.kind(&gvk).ok_or(Error::UnknownKind(gvk))?, unknown.raw))
}

fn outline(schema: &Schema, ty: &Type, bytes: &[u8], whole: &[&str], is_top: bool) -> Result<Value, Error> {
    let mut reader = Reader::new(bytes)?;
    let mut map = Map::new();
    while let Some((number, wire)) = reader.next()? {
        let Some(field) = ty.numbered(number).filter(|field| !field.inline) else { continue };
        let is_single = matches!(field.container, Container::One | Container::Pointer);
        match field.element {
            _ if whole.contains(&field.name) => {
                field_into(schema, (ty, field), wire, &mut map, true, Limits::trusted(DEPTH_MAX - 1))?
            }
            Element::Scalar(_) if is_single => {
                field_into(schema, (ty, field), wire, &mut map, true, Limits::trusted(DEPTH_MAX - 1))?
            }
            Element::Type(id) if is_single && is_top && schema.get(id).special.is_none() => {
                map.insert(field.name.to_owned(), outline(schema, schema.get(id), message(wire)?, whole, false)?);
            }
            _ => {}
        }
    }
    add_absent(schema, ty, &mut map);
    Ok(Value::Object(map))
}

fn fields_without(
    ty: &Type,
    bytes: &[u8],
    skipped: &[&str],
    map: &mut Map<String, Value>,
    depth: usize,
) -> Result<(), Error> {
    let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
    let mut reader = Reader::new(bytes)?;
    while let Some((number, wire)) = reader.next()? {
        let Some(field) = ty.numbered(number).filter(|field| !skipped.contains(&field.name)) else { continue };
        let below = field.element_type().filter(|below| below.special.is_none() && field.container != Container::Map);
        let Some(below) = below else {
            field_into(built_in_schema(), (ty, field), wire, map, true, Limits::trusted(depth))?;
            continue;
        };
        let read_into = |map: &mut _| fields_without(below, message(wire)?, skipped, map, depth);
        if field.inline {
            read_into(map)?;
            continue;
        }
        let empty = || if field.container == Container::List { Vec::<Value>::new().into() } else { Map::new().into() };
        match map.entry(field.name).or_insert_with(empty) {
            Value::Array(items) => {
                let mut item = Map::new();
                read_into(&mut item)?;
                items.push(item.into());
            }
            Value::Object(inner) => read_into(inner)?,
            _ => return Err(Error::Protobuf("wrong wireType")),
        }
    }
    Ok(())
}

struct Writer<'a> {
    schema: &'static Schema,
    out: Vec<u8>,
    /// The fields of the messages that are being written, outermost first.
    read: Vec<(u32, Wire<'a>)>,
}

impl<'a> Writer<'a> {
    fn object(&mut self, ty: &Type, bytes: &'a [u8], depth: usize) -> Option<()> {
        self.out.push(b'{');
        self.members(ty, bytes, depth)?;
        self.close(b'}');
        Some(())
    }

    /// Writes each member with a comma behind it.
    fn members(&mut self, ty: &Type, bytes: &'a [u8], depth: usize) -> Option<()> {
        let depth = depth.checked_sub(1)?;
        let first = self.read.len();
        let mut reader = Reader::new(bytes).ok()?;
        while let Some(field) = reader.next().ok()? {
            self.read.push(field);
        }
        if !self.read[first..].is_sorted_by_key(|(number, _)| *number) {
            return None;
        }

        // Most fields are absent: this rules out most of them without a search.
        let present = self.read[first..].iter().fold(0_u64, |present, (number, _)| present | 1 << (number % 64));
        for field in &ty.fields {
            if present & 1 << (field.number % 64) == 0 && !field.inline {
                self.absent(field)?;
                continue;
            }

            let own = &self.read[first..];
            let start = own.partition_point(|(number, _)| *number < field.number);
            let count = own[start..].iter().take_while(|(number, _)| *number == field.number).count();
            self.member(ty, field, first + start..first + start + count, depth)?;
        }
        self.read.truncate(first);
        Some(())
    }

    fn member(&mut self, ty: &Type, field: &Field, read: std::ops::Range<usize>, depth: usize) -> Option<()> {
        let schema = self.schema;
        match (field.container, field.element, &self.read[read.clone()]) {
            (_, Element::Type(id), []) if field.inline => self.members(schema.get(id), &[], depth),
            (_, Element::Type(id), &[(_, Wire::Bytes(bytes))]) if field.inline => {
                self.members(schema.get(id), bytes, depth)
            }
            _ if field.inline => None,
            (_, _, []) => self.absent(field),
            (Container::List, Element::Scalar(scalar), _) if is_varint(scalar) && self.is_packed(read.clone()) => None,
            (Container::List, ..) => {
                self.key(field);
                self.out.push(b'[');
                for index in read {
                    self.element(field.element, self.read[index].1, depth)?;
                    self.out.push(b',');
                }
                self.close(b']');
                self.out.push(b',');
                Some(())
            }
            (Container::Map, _, entries) => {
                let pair =
                    |(_, wire): &(u32, Wire<'_>)| entry(schema, field.element, message(*wire)?, Limits::trusted(depth));
                self.value(field, &Value::Object(entries.iter().map(pair).collect::<Result<_, _>>().ok()?))
            }
            (_, _, &[(_, wire)]) if self.is_printed_as_it_is(field.element, wire) => {
                self.key(field);
                self.element(field.element, wire, depth)?;
                self.out.push(b',');
                Some(())
            }
            (_, _, &[(_, wire)]) => match element(schema, field.element, wire, None, Limits::trusted(depth)).ok()? {
                Value::Null => self.absent(field),
                value if is_omitted(ty, field, &value) => Some(()),
                value => self.value(field, &value),
            },
            _ => None,
        }
    }

    fn is_packed(&self, read: std::ops::Range<usize>) -> bool {
        self.read[read].iter().any(|(_, wire)| matches!(wire, Wire::Bytes(_)))
    }

    /// Whether the value is neither null nor empty, without decoding it.
    fn is_printed_as_it_is(&self, element: Element, wire: Wire<'_>) -> bool {
        match (element, wire) {
            (Element::Scalar(Scalar::String), Wire::Bytes(text)) => !text.is_empty(),
            (Element::Type(id), Wire::Bytes(bytes)) => {
                let ty = self.schema.get(id);
                ty.special.is_none() || field_set(ty, bytes).is_some()
            }
            _ => false,
        }
    }

    fn element(&mut self, of: Element, wire: Wire<'a>, depth: usize) -> Option<()> {
        match (of, wire) {
            (Element::Scalar(Scalar::String), Wire::Bytes(text)) => {
                return serde_json::to_writer(&mut self.out, std::str::from_utf8(text).ok()?).ok();
            }
            (Element::Type(id), Wire::Bytes(bytes)) => {
                let ty = self.schema.get(id);
                if ty.special.is_none() {
                    return self.object(ty, bytes, depth);
                } else if let Some(json) = field_set(ty, bytes) {
                    self.out.extend_from_slice(serde_json::from_slice::<&RawValue>(json).ok()?.get().as_bytes());
                    return Some(());
                }
            }
            _ => {}
        }
        serde_json::to_writer(&mut self.out, &element(self.schema, of, wire, None, Limits::trusted(depth)).ok()?).ok()
    }

    fn absent(&mut self, field: &Field) -> Option<()> {
        absent_value(self.schema, field).map_or(Some(()), |zero| self.value(field, &zero))
    }

    fn value(&mut self, field: &Field, value: &Value) -> Option<()> {
        self.key(field);
        serde_json::to_writer(&mut self.out, value).ok()?;
        self.out.push(b',');
        Some(())
    }

    /// The schema's names need no escaping.
    fn key(&mut self, field: &Field) {
        self.out.push(b'"');
        self.out.extend_from_slice(field.name.as_bytes());
        self.out.extend_from_slice(b"\":");
    }

    fn close(&mut self, bracket: u8) {
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
    }
}

/// The JSON text of a `FieldsV1`, if it is an object on one line: a watch delimits its events by lines.
pub(super) fn field_set<'a>(ty: &Type, bytes: &'a [u8]) -> Option<&'a [u8]> {
    if ty.name != "meta.v1.FieldsV1" {
        return None;
    }

    let mut reader = Reader::new(bytes).ok()?;
    let Some((1, Wire::Bytes(json))) = reader.next().ok()? else { return None };
    (reader.remaining() == 0 && json.starts_with(b"{") && !json.contains(&b'\n')).then_some(json)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        codec::{check_readable, encode_envelope},
        gvk::GroupVersionKind,
    };
    use serde_json::json;

    #[test]
    fn objects_are_compared_at_a_path() {
        let pod = |name: &str, annotations: Value| {
            let pod = json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"nodeName": "n"}});
            encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), &pod).unwrap()
        };
        let first = pod("a", json!({"k": "v"}));
        let second = pod("b", json!({"k": "v", "l": "v"}));
        assert!(is_same_at(&first, &second, &["spec"]));
        assert!(is_same_at(&first, &second, &["status", "resourceClaimStatuses"]));
        assert!(!is_same_at(&first, &second, &["metadata", "annotations"]));
        assert!(!is_same_at(&first, &first, &["unknown"]));
        assert!(!is_same_at(b"{}", b"{}", &["spec"]));
    }

    #[test]
    fn one_field_is_decoded_by_its_path() {
        let pod = json!({"metadata": {"labels": {"k": "v", "l": "w"}}, "spec": {"nodeName": "n"}});
        let stored = encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), &pod).unwrap();

        assert_eq!(decode_at(&stored, &["metadata"]).unwrap(), pod["metadata"]);
        assert_eq!(decode_at(&stored, &["metadata", "labels"]).unwrap(), pod["metadata"]["labels"]);
        assert_eq!(decode_at(&stored, &["spec", "nodeName"]).unwrap(), "n");
        assert_eq!(decode_at(&stored, &["spec", "hostname"]).unwrap(), Value::Null);
        assert_eq!(decode_at(&stored, &["data", "key"]).unwrap(), Value::Null);
    }

    #[test]
    fn what_passes_the_check_can_be_decoded_after_any_damaged_byte() {
        let pod = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z", "managedFields": [{"fieldsV1": {"f:a": {}}}]},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "1"}}}]}});
        let stored = encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), &pod).unwrap();
        check_readable(&stored).unwrap();

        for index in 0..stored.len() {
            for bit in 0..8 {
                let mut damaged = stored.clone();
                damaged[index] ^= 1 << bit;
                assert!(
                    check_readable(&damaged).is_err() || crate::codec::decode_any(&damaged).is_ok(),
                    "{index} {bit}"
                );
            }
        }
    }

    #[test]
    fn skipped_fields_are_left_out_at_any_depth() {
        let pod = json!({"metadata": {"name": "a", "annotations": {"k": "v"}},
            "spec": {"securityContext": {"runAsUser": 1}, "volumes": [{"name": "v", "configMap": {"name": "m"}}],
                "containers": [{"name": "c", "securityContext": {"runAsUser": 2}}, {"name": "d", "args": ["x"]}]}});
        let stored = encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), &pod).unwrap();
        assert_eq!(
            decode_without(&stored, &["securityContext", "resources", "status"]).unwrap(),
            json!({"metadata": pod["metadata"], "spec": {"volumes": pod["spec"]["volumes"],
                "containers": [{"name": "c"}, {"name": "d", "args": ["x"]}]}})
        );
    }

    #[test]
    fn an_outline_has_the_upper_scalars_and_the_named_fields() {
        let pod = json!({"metadata": {"name": "a", "labels": {"k": "v"}, "annotations": {"k": "v"}},
            "spec": {"nodeName": "n", "containers": [{"name": "c"}], "securityContext": {"runAsUser": 1}}});
        let stored = encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), &pod).unwrap();
        let outline = decode_outline(&stored, &["labels"]).unwrap();
        assert_eq!(outline["metadata"], json!({"name": "a", "labels": {"k": "v"}}));
        assert_eq!(outline["spec"], json!({"nodeName": "n", "containers": null}));
    }
}
