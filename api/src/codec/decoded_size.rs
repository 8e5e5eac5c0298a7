//! An estimate of the memory that an object takes as typed structs, made from its protobuf without decoding it.
//!
//! Protobuf omits what is unset, and a struct has room for every field. So ten stored bytes can be a volume of 3 KB.

use std::sync::LazyLock;

use super::protobuf_partial::open;
use super::wire::{Reader, Wire};
use super::{DEPTH_MAX, Error};
use crate::schema::{Container, Element, Field, Scalar, Type, built_in_schema};

/// A `String`, a `Vec` or a map, without its content.
const HANDLE_BYTES: usize = 24;
const NUMBER_BYTES: usize = 8;
/// What the allocator adds to a string, on average.
const ALLOCATION_BYTES: usize = 8;
/// A key and a value in a tree's node, which is about half full.
const MAP_ENTRY_BYTES: usize = 4 * HANDLE_BYTES;
/// Any JSON, such as a ControllerRevision's template. It is kept as a tree of values.
const RAW_EXTENSION: &str = "runtime.RawExtension";
/// What each map and each further value of such a tree takes.
const JSON_MAP_BYTES: usize = 400;
const JSON_VALUE_BYTES: usize = 64;
/// Levels of structs inside one struct. Only a CRD's schema, which contains itself, has more.
const INLINE_DEPTH_MAX: usize = 10;

/// The size of each type's struct, in the order of the schema.
static STRUCT_BYTES: LazyLock<Box<[usize]>> =
    LazyLock::new(|| built_in_schema().types().iter().map(|ty| struct_bytes(ty, INLINE_DEPTH_MAX)).collect());

/// The kind's name in the schema, and the estimate. `None` if it is no readable envelope of a built-in kind.
pub fn decoded_size(envelope: &[u8]) -> Option<(&'static str, usize)> {
    let (ty, bytes) = open(envelope).ok()?;
    let own_bytes = ty.fields.iter().filter(|field| is_inline(field)).map(element_bytes).sum::<usize>();
    Some((ty.name, own_bytes + heap_bytes(ty, bytes, DEPTH_MAX).ok()?))
}

fn is_inline(field: &Field) -> bool {
    matches!(field.container, Container::One | Container::Pointer)
}

fn struct_bytes(ty: &Type, depth: usize) -> usize {
    if ty.special.is_some() || depth == 0 {
        return HANDLE_BYTES;
    }

    let field_bytes = |field: &Field| match field.element {
        _ if !is_inline(field) => HANDLE_BYTES,
        Element::Scalar(scalar) => scalar_bytes(scalar),
        Element::Type(id) => struct_bytes(built_in_schema().get(id), depth - 1),
    };
    ty.fields.iter().map(field_bytes).sum()
}

fn scalar_bytes(scalar: Scalar) -> usize {
    if matches!(scalar, Scalar::String | Scalar::Bytes | Scalar::Any) { HANDLE_BYTES } else { NUMBER_BYTES }
}

fn element_bytes(field: &Field) -> usize {
    match field.element {
        Element::Scalar(scalar) => scalar_bytes(scalar),
        Element::Type(id) => STRUCT_BYTES[id.index()],
    }
}

/// What a message's strings, lists and maps allocate.
fn heap_bytes(ty: &Type, message: &[u8], depth: usize) -> Result<usize, Error> {
    let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;

    let mut total = 0;
    let mut reader = Reader::new(message)?;
    while let Some((number, wire)) = reader.next()? {
        let Some(field) = ty.numbered(number) else { continue };
        total += match field.container {
            Container::One | Container::Pointer => 0,
            Container::List => element_bytes(field),
            Container::Map => MAP_ENTRY_BYTES,
        };

        let Wire::Bytes(bytes @ [_, ..]) = wire else { continue };
        total += match field.element_type().filter(|_| field.container != Container::Map) {
            Some(ty) if ty.special.is_none() => heap_bytes(ty, bytes, depth)?,
            Some(ty) if ty.name == RAW_EXTENSION => json_bytes(bytes),
            _ => bytes.len() + ALLOCATION_BYTES,
        };
    }
    Ok(total)
}

/// By its punctuation, also that inside strings.
fn json_bytes(json: &[u8]) -> usize {
    let of_byte = |byte: &u8| match byte {
        b'{' => JSON_MAP_BYTES,
        b',' => JSON_VALUE_BYTES,
        _ => 1,
    };
    json.iter().map(of_byte).sum()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{EnvVar, Volume};
    use serde_json::{Value, json};

    use super::*;
    use crate::GroupVersionKind;
    use crate::codec::encode_envelope;

    fn size_of_pod(spec: &Value) -> usize {
        let pod = encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), &json!({"spec": spec})).unwrap();
        decoded_size(&pod).unwrap().1
    }

    #[test]
    fn an_item_of_a_list_counts_about_as_much_as_its_struct() {
        let items = vec![json!({"name": "a"}); 1_000];
        let volume = size_of_pod(&json!({"volumes": items})) / items.len();
        let variable = size_of_pod(&json!({"containers": [{"env": items}]})) / items.len();

        for (estimate, actual) in [(volume, size_of::<Volume>()), (variable, size_of::<EnvVar>())] {
            assert!((actual * 9 / 10..actual * 3 / 2).contains(&estimate), "{estimate} for {actual}");
        }
    }

    #[test]
    fn a_long_string_counts_once() {
        let size = size_of_pod(&json!({"hostname": "x".repeat(1_000_000)}));

        assert!((1_000_000..1_010_000).contains(&size), "{size}");
    }

    #[test]
    fn embedded_json_counts_by_its_maps() {
        let revision = json!({"data": {"env": vec![json!({"name": "a"}); 1_000]}});
        let stored = encode_envelope(&GroupVersionKind::new("apps", "v1", "ControllerRevision"), &revision).unwrap();

        assert!(decoded_size(&stored).unwrap().1 > 1_000 * JSON_MAP_BYTES);
    }

    #[test]
    fn json_and_ciphertext_have_no_estimate() {
        assert_eq!([&b"{}"[..], b"k8s:enc:aesgcm:v1:", b""].map(decoded_size), [None; 3]);
    }
}
