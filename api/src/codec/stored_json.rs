//! JSON that is already stored. An object may lie deeper than the 128 levels that requests are parsed to, since its
//! `managedFields` are added after parsing, and must stay readable and deletable all the same.

use serde::Deserialize as _;
use serde_json::Value;

use super::Error;

/// Deepest nesting of stored JSON that is read.
const STORED_DEPTH_MAX: usize = 256;

/// Parses stored JSON.
///
/// # Errors
/// [`Error::Syntax`], or [`Error::TooDeep`] beyond 256 levels.
pub fn decode_stored_json(bytes: &[u8]) -> Result<Value, Error> {
    if let Ok(value) = serde_json::from_slice(bytes) {
        return Ok(value);
    }
    if depth(bytes) > STORED_DEPTH_MAX {
        return Err(Error::TooDeep);
    }
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    deserializer.disable_recursion_limit();
    let value = Value::deserialize(&mut deserializer).and_then(|value| deserializer.end().map(|()| value));
    value.map_err(|error| Error::Syntax(error.to_string()))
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
}
