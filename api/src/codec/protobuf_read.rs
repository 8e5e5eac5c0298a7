//! Protobuf to `Value`.

use serde_json::{Map, Number, Value};

use super::scalar::{add_absent, is_omitted, zero};
use super::wire::{Reader, Wire};
use super::{Budget, Census, DEPTH_MAX, Error};
use crate::gvk::GroupVersionKind;
use crate::schema::{Container, Element, Field, Scalar, Schema, Special, Type, built_in_schema};
use crate::{meta, time};

const WRONG_WIRE: Error = Error::Protobuf("wrong wireType");

/// What bounds the decoding of one message.
#[derive(Clone, Copy)]
pub(super) struct Limits<'a> {
    levels_left: usize,
    source: Source<'a>,
}

/// Where a message comes from, which decides what its raw fields may hold.
#[derive(Clone, Copy)]
enum Source<'a> {
    /// From a client. Raw fields are JSON, and are charged like the rest.
    Request(&'a Budget<'a>),
    /// From the store or an API server. A raw field may also be an envelope, as in a `WatchEvent`.
    Trusted,
    /// From such an envelope. Raw fields are JSON.
    Embedded,
}

impl Limits<'_> {
    pub(super) fn trusted(levels_left: usize) -> Self {
        Self { levels_left, source: Source::Trusted }
    }

    fn descend(self) -> Result<Self, Error> {
        Ok(Self { levels_left: self.levels_left.checked_sub(1).ok_or(Error::TooDeep)?, ..self })
    }

    fn charge(self, built: Census) -> Result<(), Error> {
        match self.source {
            Source::Request(budget) => budget.charge(built),
            Source::Trusted | Source::Embedded => Ok(()),
        }
    }

    /// Charges an entry that is about to be added to `map`.
    fn charge_entry(self, map: &Map<String, Value>) -> Result<(), Error> {
        self.charge(Census { maps: usize::from(map.is_empty()), values: 1 })
    }
}

/// Decodes a trusted bare message (no envelope) of this kind, and gives it `apiVersion` and `kind`.
pub fn decode_protobuf(gvk: &GroupVersionKind, bytes: &[u8]) -> Result<Value, Error> {
    object(gvk, bytes, Limits::trusted(DEPTH_MAX))
}

/// [`decode_protobuf`] for a client's message.
pub fn decode_protobuf_within(gvk: &GroupVersionKind, bytes: &[u8], budget: &Budget<'_>) -> Result<Value, Error> {
    object(gvk, bytes, Limits { levels_left: DEPTH_MAX, source: Source::Request(budget) })
}

fn object(gvk: &GroupVersionKind, bytes: &[u8], limits: Limits<'_>) -> Result<Value, Error> {
    let schema = built_in_schema();
    let ty = schema.kind(gvk).ok_or_else(|| Error::UnknownKind(gvk.clone()))?;
    let mut map = Map::new();
    fields(schema, ty, bytes, &mut map, limits)?;
    limits.charge(add_absent(schema, ty, &mut map))?;
    let mut value = Value::Object(map);
    if ty.has_type_meta() {
        meta::set_gvk(&mut value, gvk);
    }
    Ok(value)
}

/// Reads the fields of a message into `map`, without the zero values that Go leaves out.
fn fields(
    schema: &Schema,
    ty: &Type,
    bytes: &[u8],
    map: &mut Map<String, Value>,
    limits: Limits<'_>,
) -> Result<(), Error> {
    let limits = limits.descend()?;
    let mut reader = Reader::new(bytes)?;
    // Go writes fields in the order of their numbers, which spares looking for an earlier occurrence.
    let mut highest = if map.is_empty() { 0 } else { u32::MAX };
    while let Some((number, wire)) = reader.next()? {
        let may_repeat = number <= highest;
        highest = highest.max(number);
        // Unknown fields are skipped, as gogo's generated code does: they come from newer versions.
        let Some(field) = ty.numbered(number) else { continue };
        match (field.inline, field.element) {
            (true, Element::Type(id)) => fields(schema, schema.get(id), message(wire)?, map, limits)?,
            _ => field_into(schema, (ty, field), wire, map, may_repeat, limits)?,
        }
    }
    Ok(())
}

pub(super) fn message(wire: Wire<'_>) -> Result<&[u8], Error> {
    match wire {
        Wire::Bytes(bytes) => Ok(bytes),
        _ => Err(WRONG_WIRE),
    }
}

pub(super) fn field_into(
    schema: &Schema,
    (ty, field): (&Type, &Field),
    wire: Wire<'_>,
    map: &mut Map<String, Value>,
    may_repeat: bool,
    limits: Limits<'_>,
) -> Result<(), Error> {
    match field.container {
        Container::One | Container::Pointer => {
            let before = if may_repeat { map.remove(field.name) } else { None };
            let value = element(schema, field.element, wire, before, limits)?;
            if !value.is_null() && !is_omitted(ty, field, &value) {
                limits.charge_entry(map)?;
                map.insert(field.name.to_owned(), value);
            }
        }
        // A packed list without items.
        Container::List if matches!((field.element, wire), (Element::Scalar(of), Wire::Bytes([])) if is_varint(of)) => {
        }
        Container::List => {
            limits.charge_entry(map)?;
            let list = map.entry(field.name).or_insert_with(|| Value::Array(Vec::new()));
            let Value::Array(items) = list else { return Err(WRONG_WIRE) };
            match (field.element, wire) {
                // Packed numbers are read though never written.
                (Element::Scalar(scalar), Wire::Bytes(bytes)) if is_varint(scalar) => {
                    packed(scalar, bytes, items, limits)?
                }
                _ => {
                    let item = element(schema, field.element, wire, None, limits)?;
                    // An empty item counts as a map: defaults will fill it.
                    if item.as_object().is_some_and(Map::is_empty) {
                        limits.charge(Census::MAP)?;
                    }
                    items.push(item);
                }
            }
        }
        Container::Map => {
            let (key, value) = entry(schema, field.element, message(wire)?, limits)?;
            if map.is_empty() {
                limits.charge(Census::MAP)?;
            }
            let entries = map.entry(field.name).or_insert_with(|| Value::Object(Map::new()));
            let entries = entries.as_object_mut().ok_or(WRONG_WIRE)?;
            limits.charge_entry(entries)?;
            entries.insert(key, value);
        }
    }
    Ok(())
}

pub(super) fn is_varint(scalar: Scalar) -> bool {
    matches!(scalar, Scalar::Int32 | Scalar::Int64 | Scalar::Uint32 | Scalar::Uint64 | Scalar::Bool)
}

fn packed(scalar: Scalar, bytes: &[u8], items: &mut Vec<Value>, limits: Limits<'_>) -> Result<(), Error> {
    let mut rest = bytes;
    while !rest.is_empty() {
        let end = rest.iter().position(|byte| *byte < 0x80).ok_or(Error::Protobuf("unexpected EOF"))?;
        if end >= 10 {
            return Err(Error::Protobuf("integer overflow"));
        }
        let number = rest[..=end].iter().rev().fold(0_u64, |sum, byte| sum << 7 | u64::from(byte & 0x7f));
        limits.charge(Census::VALUE)?;
        items.push(varint(scalar, number));
        rest = &rest[end + 1..];
    }
    Ok(())
}

fn varint(scalar: Scalar, number: u64) -> Value {
    match scalar {
        Scalar::Bool => Value::Bool(number != 0),
        Scalar::Int32 => Value::from(number as i32),
        Scalar::Uint32 => Value::from(number as u32),
        Scalar::Uint64 => Value::from(number),
        _ => Value::from(number as i64),
    }
}

fn text(bytes: &[u8]) -> String {
    // Go strings may hold anything; its JSON replaces what is not UTF-8.
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes).into_owned(), str::to_owned)
}

/// One value; `before` is what an earlier occurrence of the field left, which messages merge into.
pub(super) fn element(
    schema: &Schema,
    element: Element,
    wire: Wire<'_>,
    before: Option<Value>,
    limits: Limits<'_>,
) -> Result<Value, Error> {
    match element {
        Element::Type(id) => {
            let ty = schema.get(id);
            let bytes = message(wire)?;
            if let Some(special) = ty.special {
                return special_value(schema, ty, special, bytes, limits);
            }
            let mut map = match before {
                Some(Value::Object(map)) => map,
                _ => Map::new(),
            };
            fields(schema, ty, bytes, &mut map, limits)?;
            limits.charge(add_absent(schema, ty, &mut map))?;
            Ok(Value::Object(map))
        }
        Element::Scalar(Scalar::String) => Ok(Value::String(text(message(wire)?))),
        Element::Scalar(Scalar::Bytes) => Ok(Value::String(super::base64::encode(message(wire)?))),
        Element::Scalar(Scalar::Double) => match wire {
            Wire::Fixed64(bits) => Ok(Number::from_f64(f64::from_bits(bits)).map_or(Value::Null, whole_or_float)),
            _ => Err(WRONG_WIRE),
        },
        Element::Scalar(Scalar::Any) => Err(WRONG_WIRE),
        Element::Scalar(scalar) => match wire {
            Wire::Varint(number) => Ok(varint(scalar, number)),
            _ => Err(WRONG_WIRE),
        },
    }
}

/// Go prints whole floats without a point.
pub(super) fn whole_or_float(number: Number) -> Value {
    match number.as_f64() {
        Some(float) if float.fract() == 0.0 && float.abs() < 1e15 => Value::from(float as i64),
        _ => Value::Number(number),
    }
}

pub(super) fn entry(
    schema: &Schema,
    kind: Element,
    bytes: &[u8],
    limits: Limits<'_>,
) -> Result<(String, Value), Error> {
    let limits = limits.descend()?;
    let mut reader = Reader::new(bytes)?;
    let mut key = String::new();
    let mut value = None;
    while let Some((number, wire)) = reader.next()? {
        match number {
            1 => key = text(message(wire)?),
            2 => value = Some(element(schema, kind, wire, None, limits)?),
            _ => {}
        }
    }
    if let Some(value) = value {
        return Ok((key, value));
    }

    let absent = match kind {
        Element::Scalar(Scalar::Bytes) => Value::from(""),
        other => zero(schema, other),
    };
    limits.charge(Census::of_zero(&absent))?;
    Ok((key, absent))
}

fn special_value(
    schema: &Schema,
    ty: &Type,
    special: Special,
    bytes: &[u8],
    limits: Limits<'_>,
) -> Result<Value, Error> {
    match special {
        Special::Raw => raw(bytes, limits.source),
        Special::Quantity => quantity(bytes),
        Special::Items => {
            let mut map = Map::new();
            fields(schema, ty, bytes, &mut map, limits)?;
            Ok(map.remove("items").unwrap_or_else(|| Value::Array(Vec::new())))
        }
        Special::SchemaOrBool | Special::SchemaOrArray | Special::SchemaOrStrings => {
            let mut map = Map::new();
            fields(schema, ty, bytes, &mut map, limits)?;
            let schema = map.remove("schema").filter(|schema| !schema.is_null());
            Ok(match special {
                Special::SchemaOrBool => {
                    schema.unwrap_or_else(|| Value::Bool(map.get("allows").and_then(Value::as_bool).unwrap_or(false)))
                }
                Special::SchemaOrArray => map.remove("jSONSchemas").or(schema).unwrap_or(Value::Null),
                _ => map.remove("property").or(schema).unwrap_or(Value::Null),
            })
        }
        Special::IntOrString | Special::Time | Special::MicroTime | Special::Duration => numbers(special, bytes),
    }
}

fn raw(bytes: &[u8], source: Source<'_>) -> Result<Value, Error> {
    let mut reader = Reader::new(bytes)?;
    let mut value = Value::Null;
    while let Some((number, wire)) = reader.next()? {
        if number == 1 {
            let json = message(wire)?;
            if !json.is_empty() {
                value = raw_content(json, source)?;
            }
        }
    }
    Ok(value)
}

fn raw_content(content: &[u8], source: Source<'_>) -> Result<Value, Error> {
    match source {
        Source::Request(budget) => Ok(super::decode_untyped_within(content, budget)?.value),
        Source::Trusted if content.starts_with(super::MAGIC) => {
            let unknown = super::decode_envelope(content)?;
            if unknown.content_type == "application/json" {
                return unknown.decode();
            }
            object(&unknown.gvk()?, unknown.raw, Limits { levels_left: DEPTH_MAX, source: Source::Embedded })
        }
        Source::Trusted | Source::Embedded => super::decode_stored_json(content),
    }
}

fn quantity(bytes: &[u8]) -> Result<Value, Error> {
    let mut reader = Reader::new(bytes)?;
    let mut value = Value::from("0");
    while let Some((number, wire)) = reader.next()? {
        if number == 1 {
            let quantity: crate::Quantity = text(message(wire)?)
                .parse()
                .map_err(|error: crate::quantity::ParseError| Error::Type(error.to_string()))?;
            value = Value::from(quantity.to_string());
        }
    }
    Ok(value)
}

fn numbers(special: Special, bytes: &[u8]) -> Result<Value, Error> {
    let mut reader = Reader::new(bytes)?;
    let mut numbers = [0_i64; 3];
    let mut string = String::new();
    while let Some((number, wire)) = reader.next()? {
        match (number, wire) {
            (1 | 2, Wire::Varint(value)) => numbers[number as usize] = value as i64,
            (3, Wire::Bytes(bytes)) => string = text(bytes),
            (1..=3, _) => return Err(WRONG_WIRE),
            _ => {}
        }
    }

    Ok(match special {
        Special::IntOrString if numbers[1] == 0 => Value::from(numbers[2] as i32),
        Special::IntOrString => Value::from(string),
        Special::Duration => Value::from(time::format_duration(numbers[1])),
        // An empty message is the zero time.
        _ if bytes.is_empty() => Value::Null,
        _ => {
            let nanos = i32::try_from(numbers[2]).map_err(|_| Error::Protobuf("time out of range"))?;
            let timestamp =
                jiff::Timestamp::new(numbers[1], nanos).map_err(|_| Error::Protobuf("time out of range"))?;
            if time::is_zero(timestamp) {
                Value::Null
            } else if special == Special::MicroTime {
                Value::from(time::format_micro_time(timestamp))
            } else {
                Value::from(time::format_time(timestamp))
            }
        }
    })
}
