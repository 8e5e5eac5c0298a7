//! Scalar resolution (go-yaml v2 `resolve.go`), followed by the conversion to JSON.

use base64::Engine as _;
use serde_json::{Number, Value};

/// Why a scalar has no value. The builder adds the line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScalarError {
    #[error("{0} has no JSON form")]
    NotFinite(String),
    #[error("!!binary value contains invalid base64 data")]
    InvalidBase64,
    #[error("cannot decode the value as a !!{0}")]
    TagMismatch(String),
}

/// The value of an unquoted scalar without a tag.
pub(crate) fn plain(text: &str) -> Result<Value, ScalarError> {
    Ok(match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Value::Bool(true),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Value::Bool(false),
        ".nan" | ".NaN" | ".NAN" | ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" | "-.inf" | "-.Inf"
        | "-.INF" => return Err(ScalarError::NotFinite(text.to_owned())),
        _ => number(text).map_or_else(|| text.into(), Value::Number),
    })
}

/// The value of a scalar with the tag `!!{tag}`.
pub(crate) fn tagged(tag: &str, text: &str) -> Result<Value, ScalarError> {
    let fits: fn(&Value) -> bool = match tag {
        "null" => Value::is_null,
        "bool" => Value::is_boolean,
        "int" => |value| value.is_i64() || value.is_u64(),
        "float" => Value::is_number,
        "binary" => {
            let packed: String = text.split_whitespace().collect();
            let bytes = base64::engine::general_purpose::STANDARD.decode(packed);
            let bytes = bytes.map_err(|_| ScalarError::InvalidBase64)?;
            return Ok(String::from_utf8_lossy(&bytes).into());
        }
        _ => return Ok(text.into()),
    };

    let value = plain(text)?;
    if fits(&value) { Ok(value) } else { Err(ScalarError::TagMismatch(tag.to_owned())) }
}

fn number(text: &str) -> Option<Number> {
    if text.starts_with('.') {
        return float(text);
    }
    if !text.starts_with(|first: char| first.is_ascii_digit() || first == '+' || first == '-') {
        return None;
    }
    let digits = text.replace('_', "");
    integer(&digits).or_else(|| float(&digits))
}

/// Go's `strconv.ParseInt` with base 0.
fn integer(text: &str) -> Option<Number> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };

    // `from_str_radix` would accept a second sign.
    if digits.starts_with('+') {
        return None;
    }

    let magnitude = u64::from_str_radix(digits, radix).ok()?;
    if text.starts_with('-') {
        return i64::try_from(-i128::from(magnitude)).ok().map(Number::from);
    }
    Some(magnitude.into())
}

/// Go prints a whole float without a point, so that `30.0` and `1e3` fit an integer field.
fn float(text: &str) -> Option<Number> {
    if !text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte)) {
        return None;
    }
    let float: f64 = text.parse().ok()?;
    if float.fract() == 0.0 && float.abs() < i64::MAX as f64 {
        return Some((float as i64).into());
    }
    Number::from_f64(float)
}
