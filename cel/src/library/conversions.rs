//! Conversions between types.

use jiff::SignedDuration;

use super::time;
use crate::compare::length;
use crate::value::Outcome;
use crate::{Budget, Error, Value};

pub(super) const DECLARATIONS: &str = "
    dyn(A) dyn
    type(A) type
    bool(bool) bool
    bool(string) bool
    int(number) int
    int(string) int
    int(duration) int
    int(timestamp) int
    uint(number) uint
    uint(string) uint
    double(number) double
    double(string) double
    string(string) string
    string(number) string
    string(bool) string
    string(bytes) string
    string(duration) string
    string(timestamp) string
    bytes(bytes) bytes
    bytes(string) bytes
    duration(duration) duration
    duration(string) duration
    timestamp(timestamp) timestamp
    timestamp(string) timestamp
    timestamp(int) timestamp
";

/// 2^63, the first double that is no `int`.
const INT_BOUND: f64 = -(i64::MIN as f64);

pub(super) fn call<'a>(name: &str, args: &[Value<'a>], budget: &Budget) -> Outcome<'a> {
    use Value::{Bool, Bytes, Double, Duration, Int, String, Timestamp, Uint};
    let [value] = args else { return Err(Error::NoSuchOverload) };
    if name == "type" {
        return Ok(Value::Type(value.type_name()));
    }
    if name == "dyn" || name == value.type_name() {
        return Ok(value.clone());
    }

    budget.charge(length(value))?;
    let converted = match (name, value) {
        ("bool", String(text)) => match &**text {
            "1" | "t" | "true" | "TRUE" | "True" => Some(Bool(true)),
            "0" | "f" | "false" | "FALSE" | "False" => Some(Bool(false)),
            _ => None,
        },
        ("int", Uint(number)) => i64::try_from(*number).ok().map(Int),
        ("int", Double(number)) => (number.abs() < INT_BOUND).then_some(Int(*number as i64)),
        ("int", String(text)) => text.parse().ok().map(Int),
        ("int", Duration(duration)) => Some(Int(duration.as_nanos() as i64)),
        ("int", Timestamp(time)) => Some(Int(time.as_nanos().div_euclid(1_000_000_000) as i64)),
        ("uint", Int(number)) => u64::try_from(*number).ok().map(Uint),
        ("uint", Double(number)) => (0.0..2.0 * INT_BOUND).contains(number).then_some(Uint(*number as u64)),
        ("uint", String(text)) => text.parse().ok().map(Uint),
        ("double", Int(number)) => Some(Double(*number as f64)),
        ("double", Uint(number)) => Some(Double(*number as f64)),
        ("double", String(text)) => text.parse().ok().map(Double),
        ("string", _) => scalar_text(value).map(|text| Value::string(&text, budget)).transpose()?,
        ("bytes", String(text)) => Some(Bytes(text.as_bytes().into())),
        ("duration", String(text)) => time::parse_duration(text).map(Duration),
        ("timestamp", String(text)) => time::parse_timestamp(text).map(Timestamp),
        ("timestamp", Int(seconds)) => return time::timestamp(SignedDuration::from_secs(*seconds)),
        ("duration", Duration(_)) | ("timestamp", Timestamp(_)) => Some(value.clone()),
        _ => return Err(Error::NoSuchOverload),
    };
    converted.ok_or_else(|| Error::new(format!("type conversion error from '{}' to '{name}'", value.type_name())))
}

/// What `string(value)` gives.
pub(super) fn scalar_text(value: &Value<'_>) -> Option<String> {
    Some(match value {
        Value::String(text) => text.to_string(),
        Value::Bool(flag) => flag.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Uint(number) => number.to_string(),
        Value::Double(number) => number.to_string(),
        Value::Bytes(bytes) => str::from_utf8(bytes).ok()?.to_owned(),
        Value::Duration(duration) => time::format_duration(*duration),
        Value::Timestamp(since_epoch) => time::format_timestamp(*since_epoch),
        _ => return None,
    })
}
