//! Protobuf without a schema. With our own definitions, a field that we do not know would be hidden on both sides.

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// A field that is a string or a message.
pub(super) fn field(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(content.as_ref().len() as u64, &mut bytes);
    [&bytes, content.as_ref()].concat()
}

/// A message whose fields, from number 1 on, are these integers.
pub(super) fn integers(values: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, value) in (1..).zip(values) {
        encode_key(number, WireType::Varint, &mut bytes);
        encode_varint(*value, &mut bytes);
    }
    bytes
}

enum Value<'a> {
    Integer(u64),
    Bytes(&'a [u8]),
}

fn fields(mut message: &[u8]) -> Option<Vec<(u32, Value<'_>)>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let (number, kind) = decode_key(&mut message).ok()?;
        let integer = decode_varint(&mut message).ok()?;
        let value = match kind {
            WireType::Varint => Value::Integer(integer),
            WireType::LengthDelimited => Value::Bytes(message.split_off(..usize::try_from(integer).ok()?)?),
            _ => return None,
        };
        fields.push((number, value));
    }
    Some(fields)
}

/// A string or a message in a message; empty if it is absent.
pub(super) fn get(message: &[u8], wanted: u32) -> &[u8] {
    match fields(message).into_iter().flatten().find(|(number, _)| *number == wanted) {
        Some((_, Value::Bytes(bytes))) => bytes,
        _ => &[],
    }
}

/// The fields by their numbers. They are sorted, since maps and sets of devices come in any order.
pub(super) fn describe(message: &[u8]) -> String {
    let fields = if message.iter().all(u8::is_ascii_graphic) { None } else { fields(message) };
    let Some(fields) = fields else { return String::from_utf8_lossy(message).into_owned() };

    let describe = |(number, value)| match value {
        Value::Integer(integer) => format!("{number}={integer}"),
        Value::Bytes(bytes) => format!("{number}={}", describe(bytes)),
    };
    let mut described: Vec<String> = fields.into_iter().map(describe).collect();
    described.sort();
    format!("{{{}}}", described.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_described_by_its_field_numbers() {
        let message = [field(2, integers(&[7, 300])), field(1, "/a/path")].concat();
        assert_eq!(describe(&message), "{1=/a/path 2={1=7 2=300}}");
        assert_eq!(get(&message, 1), b"/a/path");
    }
}
