//! Equality and ordering. Both are charged for every value that they visit.

use std::cmp::Ordering;

use super::budget::MINOR_STEP;
use super::value::{List, Map};
use super::{Budget, Error, Value, unordered};

/// CEL's `==`: values of different types are unequal, except for numbers.
pub(super) fn equal<'a>(left: &Value<'a>, right: &Value<'a>, budget: &Budget) -> Result<bool, Error> {
    budget.charge(MINOR_STEP)?;
    match (left, right) {
        (Value::List(left), Value::List(right)) => lists_equal(left, right, budget),
        (Value::Map(left), Value::Map(right)) => maps_equal(left, right, budget),
        (Value::Optional(Some(left)), Value::Optional(Some(right))) => equal(&left.content, &right.content, budget),
        _ => scalars_equal(left, right, budget),
    }
}

fn scalars_equal<'a>(left: &Value<'a>, right: &Value<'a>, budget: &Budget) -> Result<bool, Error> {
    Ok(match (left, right) {
        (Value::Null, Value::Null) | (Value::Optional(None), Value::Optional(None)) => true,
        (Value::Type(left), Value::Type(right)) | (Value::Format(left), Value::Format(right)) => left == right,
        (Value::Quantity(left), Value::Quantity(right)) => left == right,
        (Value::Foreign(left), Value::Foreign(right)) => left.equals(right, budget)?,
        (Value::String(left), Value::String(right)) if left.len() != right.len() => false,
        _ => {
            budget.charge(length(left).min(length(right)))?;
            order(left, right) == Some(Ordering::Equal)
        }
    })
}

fn lists_equal<'a>(left: &List<'a>, right: &List<'a>, budget: &Budget) -> Result<bool, Error> {
    if left.len() != right.len() {
        return Ok(false);
    }

    for index in 0..left.len() {
        if !equal(&left.get(index, budget)?, &right.get(index, budget)?, budget)? {
            return match left.unordered_schema() {
                Some(schema) => unordered::have_same_items(left, right, index, schema, budget),
                None => Ok(false),
            };
        }
    }
    Ok(true)
}

fn maps_equal<'a>(left: &Map<'a>, right: &Map<'a>, budget: &Budget) -> Result<bool, Error> {
    if left.len() != right.len() {
        return Ok(false);
    }

    for entry in left.iter(budget) {
        let (key, value) = entry?;
        budget.charge(MINOR_STEP)?;
        let Some(other) = right.get(&key, budget)? else { return Ok(false) };
        if !equal(&value, &other, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn contains<'a>(list: &List<'a>, wanted: &Value<'a>, budget: &Budget) -> Result<bool, Error> {
    for item in list.iter(budget) {
        if equal(wanted, &item?, budget)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The order of two values, or an error if they have none.
pub(super) fn compare(left: &Value<'_>, right: &Value<'_>, budget: &Budget) -> Result<Ordering, Error> {
    budget.charge(MINOR_STEP + length(left).min(length(right)))?;
    order(left, right).ok_or_else(|| match (left, right) {
        (Value::Double(number), _) | (_, Value::Double(number)) if number.is_nan() => {
            Error::new("NaN values cannot be ordered")
        }
        _ => Error::NoSuchOverload,
    })
}

/// The length of a string or of bytes; 0 for other values.
pub(super) fn length(value: &Value<'_>) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        _ => 0,
    }
}

fn order(left: &Value<'_>, right: &Value<'_>) -> Option<Ordering> {
    use Value::{Bool, Bytes, Double, Duration, Int, String, Timestamp, Uint};
    Some(match (left, right) {
        (Int(left), Int(right)) => left.cmp(right),
        (String(left), String(right)) => str::cmp(left, right),
        (Bool(left), Bool(right)) => left.cmp(right),
        (Uint(left), Uint(right)) => left.cmp(right),
        (Bytes(left), Bytes(right)) => left.cmp(right),
        (Duration(left), Duration(right)) | (Timestamp(left), Timestamp(right)) => left.cmp(right),
        (Int(left), Uint(right)) => i128::from(*left).cmp(&i128::from(*right)),
        (Double(left), Double(right)) => left.partial_cmp(right)?,
        (Int(left), Double(right)) => (*left as f64).partial_cmp(right)?,
        (Uint(left), Double(right)) => (*left as f64).partial_cmp(right)?,
        (Uint(_), Int(_)) | (Double(_), Int(_) | Uint(_)) => order(right, left)?.reverse(),
        _ => return None,
    })
}

/// Sorts items by their keys. All keys must have one ordered type.
pub(super) fn sorted<'a>(mut pairs: Vec<(Value<'a>, Value<'a>)>, budget: &Budget) -> Result<Value<'a>, Error> {
    let rounds = pairs.len().max(2).ilog2() as usize;
    for (key, _) in &pairs {
        compare(key, key, budget)?;
        if key.type_name() != pairs[0].0.type_name() {
            return Err(Error::new("list elements must have the same type"));
        }
        budget.charge((MINOR_STEP + length(key)) * rounds)?;
    }

    pairs.sort_by(|(left, _), (right, _)| order(left, right).unwrap_or(Ordering::Equal));
    Value::list(pairs.into_iter().map(|(_, item)| Ok(item)), budget)
}
