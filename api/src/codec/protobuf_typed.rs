//! Protobuf to the types of `k8s_openapi`, without JSON in between.
//!
//! A message is first read into a tree that borrows its names from the schema and its text from the bytes. Only the walk over
//! that tree is compiled for each type.

use std::borrow::Cow;

use serde::de::value::{Error as TypeError, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde_json::Value;

use super::protobuf_partial::open;
use super::protobuf_read::{Limits, element, entry, message};
use super::scalar::is_omitted;
use super::wire::{Reader, Wire};
use super::{DEPTH_MAX, Error};
use crate::schema::{Container, Element, Field, Scalar, Type, built_in_schema};

/// Decodes an enveloped object that an API server has sent, as `K` would decode its JSON.
///
/// # Errors
/// Also if `K` reads embedded JSON, such as `managedFields`, and for packed lists, which Go never writes.
pub fn decode_typed<K: DeserializeOwned>(envelope: &[u8]) -> Result<K, Error> {
    let (ty, raw) = open(envelope)?;
    decode_message(ty, raw)
}

pub(super) fn decode_message<K: DeserializeOwned>(ty: &Type, bytes: &[u8]) -> Result<K, Error> {
    let mut members = Vec::new();
    read_members(ty, bytes, &mut members, DEPTH_MAX)?;
    K::deserialize(Tree::Object(members)).map_err(|error| Error::Type(error.to_string()))
}

type Members<'a> = Vec<(Cow<'static, str>, Tree<'a>)>;

enum Tree<'a> {
    Text(&'a str),
    /// What needs a conversion to its form in JSON: a number, a time, a quantity.
    Converted(Value),
    List(Vec<Tree<'a>>),
    Object(Members<'a>),
}

fn read_members<'a>(ty: &Type, bytes: &'a [u8], members: &mut Members<'a>, depth: usize) -> Result<(), Error> {
    let depth = depth.checked_sub(1).ok_or(Error::TooDeep)?;
    let mut reader = Reader::new(bytes)?;

    while let Some((number, wire)) = reader.next()? {
        let Some(field) = ty.numbered(number) else { continue };
        if field.inline
            && let Some(inlined) = field.element_type()
        {
            read_members(inlined, message(wire)?, members, depth)?;
            continue;
        }

        match field.container {
            Container::One | Container::Pointer => match read_element(field, wire, depth)? {
                Tree::Converted(value) if value.is_null() || is_omitted(ty, field, &value) => {}
                value => members.push((field.name.into(), value)),
            },
            Container::List => {
                let item = read_element(field, wire, depth)?;
                match earlier(members, field) {
                    Some(Tree::List(items)) => items.push(item),
                    _ => members.push((field.name.into(), Tree::List(vec![item]))),
                }
            }
            Container::Map => {
                let (key, value) = entry(built_in_schema(), field.element, message(wire)?, Limits::trusted(depth))?;
                let pair = (key.into(), Tree::Converted(value));
                match earlier(members, field) {
                    Some(Tree::Object(pairs)) => pairs.push(pair),
                    _ => members.push((field.name.into(), Tree::Object(vec![pair]))),
                }
            }
        }
    }
    Ok(())
}

/// The items of a list or a map so far. They are nearly always the last member.
fn earlier<'m, 'a>(members: &'m mut Members<'a>, field: &Field) -> Option<&'m mut Tree<'a>> {
    members.iter_mut().rev().find(|(name, _)| name == field.name).map(|(_, value)| value)
}

fn read_element<'a>(field: &Field, wire: Wire<'a>, depth: usize) -> Result<Tree<'a>, Error> {
    // Empty text may count as absent, which is decided on a `Value`.
    if let (Element::Scalar(Scalar::String), Wire::Bytes(bytes @ [_, ..])) = (field.element, wire)
        && let Ok(text) = str::from_utf8(bytes)
    {
        return Ok(Tree::Text(text));
    }

    if let Some(ty) = field.element_type().filter(|ty| ty.special.is_none()) {
        let mut members = Vec::new();
        read_members(ty, message(wire)?, &mut members, depth)?;
        return Ok(Tree::Object(members));
    }
    element(built_in_schema(), field.element, wire, None, Limits::trusted(depth)).map(Tree::Converted)
}

impl<'de> Deserializer<'de> for Tree<'de> {
    type Error = TypeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TypeError> {
        match self {
            Self::Text(text) => visitor.visit_borrowed_str(text),
            Self::Converted(Value::String(text)) => visitor.visit_string(text),
            Self::Converted(Value::Bool(value)) => visitor.visit_bool(value),
            Self::Converted(value) => match value.as_i64() {
                Some(number) => visitor.visit_i64(number),
                None => Err(TypeError::custom("a field holds embedded JSON or a fraction")),
            },
            Self::List(items) => visitor.visit_seq(SeqDeserializer::new(items.into_iter())),
            Self::Object(members) => visitor.visit_map(MapDeserializer::new(members.into_iter())),
        }
    }

    /// The tree has no nulls.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TypeError> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, TypeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TypeError> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct
        map struct enum identifier
    }
}

impl<'de> IntoDeserializer<'de, TypeError> for Tree<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
