//! Arithmetic, comparison and membership operators, `size`, and the functions on optionals.

use std::cmp::Ordering;

use super::time;
use crate::compare::{compare, contains, equal};
use crate::value::Outcome;
use crate::{Budget, Error, Value, unordered};

pub(super) const DECLARATIONS: &str = "
    _==_ _!=_(A, A) bool
    _<_ _<=_ _>_ _>=_(number, number) bool
    _<_ _<=_ _>_ _>=_(string, string) bool
    _<_ _<=_ _>_ _>=_(bool, bool) bool
    _<_ _<=_ _>_ _>=_(bytes, bytes) bool
    _<_ _<=_ _>_ _>=_(duration, duration) bool
    _<_ _<=_ _>_ _>=_(timestamp, timestamp) bool
    _+_ _-_ _*_ _/_ _%_(int, int) int
    _+_ _-_ _*_ _/_ _%_(uint, uint) uint
    _+_ _-_ _*_ _/_(double, double) double
    _+_(string, string) string
    _+_(bytes, bytes) bytes
    _+_(list<A>, list<A>) list<A>
    _+_ _-_(duration, duration) duration
    _+_ _-_(timestamp, duration) timestamp
    _+_(duration, timestamp) timestamp
    _-_(timestamp, timestamp) duration
    !_(bool) bool
    -_(int) int
    -_(double) double
    -_(duration) duration
    @in(A, list<A>) bool
    @in(A, map<A,B>) bool
    contains(list<A>, A) bool
    contains(map<A,B>, A) bool
    size(string) int
    size(bytes) int
    size(list<A>) int
    size(map<A,B>) int
    optional.of optional.ofNonZeroValue(A) optional<A>
    optional.none() optional<dyn>
    hasValue(optional<A>) bool
    value(optional<A>) A
    or(optional<A>, optional<A>) optional<A>
    orValue(optional<A>, A) A
";

/// Bytes whose characters are counted for one tick.
const COUNTED_BYTES_PER_TICK: usize = 16;

pub(super) fn call<'a>(name: &str, args: &[Value<'a>], budget: &Budget) -> Outcome<'a> {
    use Value::{Bool, Bytes, Double, Duration, Int, List, Map, Optional, String};
    let ordered = |left, right, test: fn(Ordering) -> bool| compare(left, right, budget).map(|order| Bool(test(order)));
    match (name, args) {
        ("_==_", [left, right]) => equal(left, right, budget).map(Bool),
        ("_!=_", [left, right]) => equal(left, right, budget).map(|is_equal| Bool(!is_equal)),
        ("_<_", [left, right]) => ordered(left, right, Ordering::is_lt),
        ("_<=_", [left, right]) => ordered(left, right, Ordering::is_le),
        ("_>_", [left, right]) => ordered(left, right, Ordering::is_gt),
        ("_>=_", [left, right]) => ordered(left, right, Ordering::is_ge),
        ("_+_" | "_-_" | "_*_" | "_/_" | "_%_", [left, right]) => arithmetic(name, left, right, budget),
        ("!_", [Bool(flag)]) => Ok(Bool(!flag)),
        ("-_", [Int(number)]) => number.checked_neg().map(Int).ok_or_else(overflow),
        ("-_", [Double(number)]) => Ok(Double(-number)),
        ("-_", [Duration(duration)]) => time::duration(-*duration),
        ("@in", [item, List(list)]) | ("contains", [List(list), item]) => contains(list, item, budget).map(Bool),
        ("@in", [key, Map(map)]) | ("contains", [Map(map), key]) => Ok(Bool(map.get(key, budget)?.is_some())),
        ("size", [String(text)]) => {
            budget.charge(text.len() / COUNTED_BYTES_PER_TICK)?;
            Ok(Int(text.chars().count() as i64))
        }
        ("size", [Bytes(bytes)]) => Ok(Int(bytes.len() as i64)),
        ("size", [List(list)]) => Ok(Int(list.len() as i64)),
        ("size", [Map(map)]) => Ok(Int(map.len() as i64)),
        ("optional.of", [value]) => Value::optional(Some(value.clone())),
        ("optional.ofNonZeroValue", [value]) => Value::optional((!is_zero(value)).then(|| value.clone())),
        ("optional.none", []) => Ok(Optional(None)),
        ("hasValue", [Optional(inner)]) => Ok(Bool(inner.is_some())),
        ("value" | "orValue", [Optional(Some(inner)), ..]) => Ok(inner.content.clone()),
        ("value", [Optional(None)]) => Err(Error::new("optional.none() dereference")),
        ("or" | "orValue", [Optional(None), other]) | ("or", [other, _]) => Ok(other.clone()),
        _ => Err(Error::NoSuchOverload),
    }
}

fn overflow() -> Error {
    Error::new("integer overflow")
}

pub(super) fn arithmetic<'a>(name: &str, left: &Value<'a>, right: &Value<'a>, budget: &Budget) -> Outcome<'a> {
    use Value::{Bytes, Double, Duration, Int, List, String, Timestamp, Uint};
    match (name, left, right) {
        (_, Int(left), Int(right)) => integer(name, *left, *right).map(Int),
        (_, Uint(left), Uint(right)) => integer(name, *left, *right).map(Uint),
        ("_+_", Double(left), Double(right)) => Ok(Double(left + right)),
        ("_-_", Double(left), Double(right)) => Ok(Double(left - right)),
        ("_*_", Double(left), Double(right)) => Ok(Double(left * right)),
        ("_/_", Double(left), Double(right)) => Ok(Double(left / right)),
        ("_+_", String(left), String(right)) => {
            budget.charge(left.len() + right.len())?;
            Ok(Value::prepaid_string([&**left, &**right].concat()))
        }
        ("_+_", Bytes(left), Bytes(right)) => {
            budget.charge(left.len() + right.len())?;
            Ok(Bytes([&**left, &**right].concat().into()))
        }
        ("_+_", List(left), List(right)) => match left.unordered_schema() {
            Some(schema) => unordered::merge(left, right, schema, budget),
            None => Value::list(left.iter(budget).chain(right.iter(budget)), budget),
        },
        ("_+_", Duration(left), Duration(right)) => time::duration(*left + *right),
        ("_-_", Duration(left), Duration(right)) | ("_-_", Timestamp(left), Timestamp(right)) => {
            time::duration(*left - *right)
        }
        ("_+_", Timestamp(time), Duration(by)) | ("_+_", Duration(by), Timestamp(time)) => time::timestamp(*time + *by),
        ("_-_", Timestamp(time), Duration(by)) => time::timestamp(*time - *by),
        _ => Err(Error::NoSuchOverload),
    }
}

fn integer<T: Into<i128> + TryFrom<i128>>(name: &str, left: T, right: T) -> Result<T, Error> {
    let left: i128 = left.into();
    let right: i128 = right.into();
    let result = match name {
        "_+_" => left + right,
        "_-_" => left - right,
        "_*_" => left.checked_mul(right).ok_or_else(overflow)?,
        "_/_" => left.checked_div(right).ok_or_else(|| Error::new("division by zero"))?,
        _ => left.checked_rem(right).ok_or_else(|| Error::new("modulus by zero"))?,
    };
    T::try_from(result).map_err(|_| overflow())
}

fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::Bool(false) | Value::Int(0) | Value::Uint(0) => true,
        Value::Double(number) => *number == 0.0,
        Value::String(text) => text.is_empty(),
        Value::Bytes(bytes) => bytes.is_empty(),
        Value::Duration(duration) => duration.is_zero(),
        Value::List(list) => list.len() == 0,
        Value::Map(map) => map.len() == 0,
        _ => false,
    }
}
