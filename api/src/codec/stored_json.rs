//! JSON that is already stored. An object may lie deeper than the 128 levels that requests are parsed to, since its
//! `managedFields` are added after parsing, and must stay readable and deletable all the same.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::Error;

/// Deepest nesting of stored JSON that is read.
const STORED_DEPTH_MAX: usize = 256;

/// Parses stored JSON.
///
/// # Errors
/// [`Error::Syntax`], or [`Error::TooDeep`] beyond 256 levels.
pub fn decode_stored_json(bytes: &[u8]) -> Result<Value, Error> {
    if let Ok(Literal(value)) = serde_json::from_slice(bytes) {
        return Ok(value);
    }
    if depth(bytes) > STORED_DEPTH_MAX {
        return Err(Error::TooDeep);
    }
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    deserializer.disable_recursion_limit();
    let value = Literal::deserialize(&mut deserializer).and_then(|Literal(value)| deserializer.end().map(|()| value));
    value.map_err(|error| Error::Syntax(error.to_string()))
}

/// A `Value` in which every key is text. `Value`'s own parser takes `$serde_json::private::RawValue` for an instruction to parse
/// that key's value again, and users may write any key.
struct Literal(Value);

impl<'de> Deserialize<'de> for Literal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(LiteralVisitor).map(Self)
    }
}

struct LiteralVisitor;

impl<'de> Visitor<'de> for LiteralVisitor {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Literal(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some((key, Literal(value))) = entries.next_entry()? {
            map.insert(key, value);
        }
        Ok(Value::Object(map))
    }
}

fn depth(json: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut in_string = false;
    let mut is_escaped = false;
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if in_string => is_escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' if !in_string => depth += 1,
            b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_json_is_read_beyond_the_request_limit_but_not_without_one() {
        let nested = |levels: usize| format!("{}\"[\\\"{{\"{}", "[".repeat(levels), "]".repeat(levels));
        assert!(decode_stored_json(nested(STORED_DEPTH_MAX).as_bytes()).is_ok());
        assert!(matches!(decode_stored_json(nested(100_000).as_bytes()), Err(Error::TooDeep)));
        assert!(matches!(decode_stored_json(b"{"), Err(Error::Syntax(_))));
    }

    #[test]
    fn every_key_is_read_as_it_was_written() {
        for value in serde_json::json!(["[1]", "no JSON", null, true, -1, u64::MAX, 0.1, [{}]]).as_array().unwrap() {
            let object = serde_json::json!({"spec": {"$serde_json::private::RawValue": value}});
            assert_eq!(decode_stored_json(object.to_string().as_bytes()).unwrap(), object);
        }
    }
}
