//! Taking fields out of encoded objects, and putting them back, without decoding anything.

use foldhash::{HashMap, HashMapExt as _};

use super::envelope::{copy_fields, rewrap};
use super::protobuf_partial::open;
use super::wire::{Reader, Wire, put_bytes, put_nested};
use super::{DEPTH_MAX, Error, decode_envelope};
use crate::schema::{Container, Field, Type, built_in_schema};

/// Fields of the schema's types, wherever those types occur outside of maps.
#[derive(Debug)]
pub struct FieldMask {
    /// The numbers of each type's masked fields. A type that only contains such a type has an empty entry.
    by_type: HashMap<&'static str, Vec<u32>>,
}

/// One occurrence of a field in a message.
struct Occurrence<'a> {
    number: u32,
    wire: Wire<'a>,
    /// With its tag and length.
    encoded: &'a [u8],
}

impl FieldMask {
    /// The named fields of the named types, such as `("core.v1.Container", &["args"])`.
    ///
    /// # Panics
    /// If the schema lacks one of the names.
    pub fn new(fields: &[(&str, &[&str])]) -> Self {
        let schema = built_in_schema();
        let mut mask = Self { by_type: HashMap::new() };
        for (type_name, names) in fields {
            let ty = schema.by_name(type_name).expect("a mask names types of the schema");
            let number = |name: &&str| own_field(ty, name).expect("a mask names fields of the schema").number;
            mask.by_type.insert(ty.name, names.iter().map(number).collect());
        }

        loop {
            let known = mask.by_type.len();
            for ty in schema.types() {
                if ty.fields.iter().any(|field| mask.type_below(field).is_some()) {
                    mask.by_type.entry(ty.name).or_default();
                }
            }
            if mask.by_type.len() == known {
                return mask;
            }
        }
    }

    /// An enveloped object without the masked fields.
    pub fn strip(&self, envelope: &[u8]) -> Result<Vec<u8>, Error> {
        rewrite(envelope, |ty, raw, out| self.strip_message(ty, raw, out, DEPTH_MAX))
    }

    /// `changed` with the masked fields that `original` has, in place of its own.
    ///
    /// # Errors
    /// Also if a masked field lies in a list, whose items cannot be paired.
    pub fn restore(&self, changed: &[u8], original: &[u8]) -> Result<Vec<u8>, Error> {
        let original = decode_envelope(original)?.raw;
        rewrite(changed, |ty, raw, out| self.restore_message(ty, raw, original, out, DEPTH_MAX))
    }

    fn masked(&self, ty: &Type) -> &[u32] {
        self.by_type.get(ty.name).map_or(&[], Vec::as_slice)
    }

    /// The field's type, if something in it is masked.
    fn type_below(&self, field: &Field) -> Option<&'static Type> {
        field.element_type().filter(|ty| field.container != Container::Map && self.by_type.contains_key(ty.name))
    }

    fn strip_message(&self, ty: &Type, message: &[u8], out: &mut Vec<u8>, depth: usize) -> Result<(), Error> {
        let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
        let masked = self.masked(ty);

        copy_fields(message, out, |number, content, out| {
            if masked.contains(&number) {
                return Ok(true);
            }
            let Some(below) = ty.numbered(number).and_then(|field| self.type_below(field)) else { return Ok(false) };
            put_nested(out, number, |out| self.strip_message(below, content, out, depth))?;
            Ok(true)
        })
    }

    fn restore_message(
        &self,
        ty: &Type,
        changed: &[u8],
        original: &[u8],
        out: &mut Vec<u8>,
        depth: usize,
    ) -> Result<(), Error> {
        let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
        let masked = self.masked(ty);
        let changed = occurrences(changed)?;
        let original = occurrences(original)?;

        let mut merged: Vec<_> = changed.iter().filter(|field| !masked.contains(&field.number)).collect();
        merged.extend(original.iter().filter(|field| masked.contains(&field.number)));
        merged.sort_by_key(|field| field.number);

        for &Occurrence { number, wire, encoded } in merged {
            let field = ty.numbered(number).filter(|field| !masked.contains(&field.number));
            let Some((field, below)) = field.and_then(|field| Some((field, self.type_below(field)?))) else {
                out.extend_from_slice(encoded);
                continue;
            };

            let mut counterparts = original.iter().filter(|other| other.number == number).map(|other| other.wire);
            match (wire, counterparts.next(), counterparts.next()) {
                (Wire::Bytes(changed), Some(Wire::Bytes(original)), None) if !field.is_list() => {
                    put_nested(out, number, |out| self.restore_message(below, changed, original, out, depth))?;
                }
                _ => return Err(Error::Protobuf("a masked field has no single place to return to")),
            }
        }
        Ok(())
    }
}

/// Decides about the content of one field: other content, or `None` to keep it.
type Replace<'a> = &'a mut dyn FnMut(&[u8]) -> Option<Vec<u8>>;

/// An enveloped object with other content at a path of field names, which may lead through lists.
pub fn replace_at(envelope: &[u8], path: &[&str], replace: Replace<'_>) -> Result<Vec<u8>, Error> {
    rewrite(envelope, |ty, raw, out| replace_in_message(ty, raw, path, out, replace))
}

fn replace_in_message(
    ty: &Type,
    message: &[u8],
    path: &[&str],
    out: &mut Vec<u8>,
    replace: Replace<'_>,
) -> Result<(), Error> {
    const UNKNOWN: Error = Error::Protobuf("the path is not in the schema");
    let (name, rest) = path.split_first().ok_or(UNKNOWN)?;
    let field = own_field(ty, name).ok_or(UNKNOWN)?;

    copy_fields(message, out, |number, content, out| {
        if number != field.number {
            return Ok(false);
        }

        if rest.is_empty() {
            put_bytes(out, number, replace(content).as_deref().unwrap_or(content));
        } else {
            let below = field.element_type().ok_or(UNKNOWN)?;
            put_nested(out, number, |out| replace_in_message(below, content, rest, out, replace))?;
        }
        Ok(true)
    })
}

fn own_field<'a>(ty: &'a Type, name: &str) -> Option<&'a Field> {
    ty.fields.iter().find(|field| field.name == name)
}

/// An envelope of the same kind around the message that `write` makes of this one's.
fn rewrite(
    envelope: &[u8],
    write: impl FnOnce(&Type, &[u8], &mut Vec<u8>) -> Result<(), Error>,
) -> Result<Vec<u8>, Error> {
    let (ty, raw) = open(envelope)?;
    rewrap(&decode_envelope(envelope)?, |out| write(ty, raw, out))
}

fn occurrences(message: &[u8]) -> Result<Vec<Occurrence<'_>>, Error> {
    let mut reader = Reader::new(message)?;
    let mut found = Vec::new();
    let mut start = 0;
    while let Some((number, wire)) = reader.next()? {
        let end = message.len() - reader.remaining();
        found.push(Occurrence { number, wire, encoded: &message[start..end] });
        start = end;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode_any, encode_envelope};
    use crate::gvk::GroupVersionKind;
    use serde_json::{Value, json};

    fn deployment(replicas: u32, containers: Value) -> Vec<u8> {
        let pod = json!({"containers": containers, "hostname": "h"});
        let object = json!({"metadata": {"name": "d"}, "spec": {"replicas": replicas, "template": {"spec": pod}}});
        encode_envelope(&GroupVersionKind::new("apps", "v1", "Deployment"), &object).unwrap()
    }

    #[test]
    fn stripped_fields_return_to_a_changed_object() {
        let mask = FieldMask::new(&[("core.v1.PodSpec", &["containers"])]);
        let containers = json!([{"name": "b"}, {"name": "a"}]);
        let original = deployment(1, containers.clone());
        assert_eq!(mask.strip(&original).unwrap(), deployment(1, Value::Null));

        let changed = deployment(2, json!([{"name": "other"}]));
        assert_eq!(mask.restore(&changed, &original).unwrap(), deployment(2, containers));
    }

    #[test]
    fn fields_in_lists_are_stripped_but_not_restored() {
        let mask = FieldMask::new(&[("core.v1.Container", &["args"])]);
        let original = deployment(1, json!([{"name": "a", "args": ["x"]}]));

        let stripped = mask.strip(&original).unwrap();
        assert_eq!(stripped, deployment(1, json!([{"name": "a"}])));
        assert!(mask.restore(&stripped, &original).is_err());
    }

    #[test]
    fn content_is_replaced_in_every_item_of_a_list() {
        let original = deployment(1, json!([{"name": "a"}, {"name": "b"}, {"name": "a"}]));
        let path = ["spec", "template", "spec", "containers", "name"];
        let replaced = replace_at(&original, &path, &mut |name| (name == b"a").then(|| b"long".to_vec())).unwrap();

        let expected = deployment(1, json!([{"name": "long"}, {"name": "b"}, {"name": "long"}]));
        assert_eq!(decode_any(&replaced).unwrap(), decode_any(&expected).unwrap());
        assert!(replace_at(&original, &["spec", "unknown"], &mut |_| None).is_err());
    }
}
