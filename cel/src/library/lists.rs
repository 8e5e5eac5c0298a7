//! List and set functions: Kubernetes' list library and cel-go's `ext.Lists` and `ext.Sets`.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::operators::arithmetic;
use crate::budget::UNIT;
use crate::compare::{compare, contains, equal, sorted};
use crate::value::{ITEM_TICKS, Key, List, Outcome};
use crate::{Budget, Error, Value};

pub(super) const DECLARATIONS: &str = "
    isSorted(list<A>) bool
    sum min max(list<A>) A
    min max(A, A...) A
    indexOf lastIndexOf(list<A>, A) int
    includes(dyn, dyn) bool
    slice(list<A>, int, int) list<A>
    sort reverse distinct(list<A>) list<A>
    flatten(list<dyn>) list<dyn>
    flatten(list<dyn>, int) list<dyn>
    first last(list<A>) optional<A>
    optional.unwrap unwrapOpt(list<optional<A>>) list<A>
    lists.range(int) list<int>
    join(list<string>) string
    join(list<string>, string) string
    sets.contains sets.equivalent sets.intersects(list<A>, list<A>) bool
";

pub(super) fn call<'a>(name: &str, args: &[Value<'a>], budget: &Budget) -> Outcome<'a> {
    use Value::{Bool, Int};
    let (list, rest) = match (name, args) {
        ("lists.range", [Int(count)]) => return Value::list((0..*count).map(|index| Ok(Int(index))), budget),
        ("min" | "max", [_, _, ..]) => return extreme(name, args.iter().cloned().map(Ok), budget),
        ("includes", [Value::List(list), wanted]) => return contains(list, wanted, budget).map(Bool),
        ("includes", [only, wanted]) => return equal(only, wanted, budget).map(Bool),
        (_, [Value::List(list), rest @ ..]) => (list, rest),
        _ => return Err(Error::NoSuchOverload),
    };

    let item = |index: Option<usize>| index.filter(|index| *index < list.len()).map(|index| list.get(index, budget));
    match (name, rest) {
        ("isSorted", []) => is_sorted(list, budget).map(Bool),
        ("sum", []) => sum(list, budget),
        ("min" | "max", []) => extreme(name, list.iter(budget), budget),
        ("indexOf", [wanted]) => position(list, 0..list.len(), wanted, budget),
        ("lastIndexOf", [wanted]) => position(list, (0..list.len()).rev(), wanted, budget),
        ("slice", [Int(start), Int(end)]) if 0 <= *start && start <= end && *end <= list.len() as i64 => {
            Value::list((*start..*end).map(|index| list.get(index as usize, budget)), budget)
        }
        ("slice", [Int(start), Int(end)]) => {
            Err(Error::new(format!("cannot slice({start}, {end}), list is length {}", list.len())))
        }
        ("sort", []) => {
            budget.charge(list.len() * ITEM_TICKS)?;
            let pairs = list.iter(budget).map(|item| item.map(|item| (item.clone(), item)));
            sorted(pairs.collect::<Result<_, _>>()?, budget)
        }
        ("reverse", []) => Value::list(list.iter(budget).rev(), budget),
        ("distinct", []) => distinct(list, budget),
        ("flatten", [Int(..0)]) => Err(Error::new("level must be non-negative")),
        ("flatten", _) => {
            let mut flat = Vec::new();
            flatten(list, if let [Int(levels)] = rest { *levels } else { 1 }, &mut flat, budget)?;
            Value::prepaid_list(flat, budget)
        }
        ("first", []) => Value::optional(item(Some(0)).transpose()?),
        ("last", []) => Value::optional(item(list.len().checked_sub(1)).transpose()?),
        ("optional.unwrap" | "unwrapOpt", []) => {
            budget.charge(list.len() * UNIT)?;
            Value::list(list.iter(budget).filter_map(|item| item.and_then(Value::into_option).transpose()), budget)
        }
        ("join", _) => join(list, rest.first().and_then(Value::as_str).unwrap_or_default(), budget),
        ("sets.contains", [Value::List(other)]) => has_item(other, list, false, budget).map(|found| Bool(!found)),
        ("sets.intersects", [Value::List(other)]) => has_item(list, other, true, budget).map(Bool),
        ("sets.equivalent", [Value::List(other)]) => {
            Ok(Bool(!has_item(other, list, false, budget)? && !has_item(list, other, false, budget)?))
        }
        _ => Err(Error::NoSuchOverload),
    }
}

fn is_sorted(list: &List<'_>, budget: &Budget) -> Result<bool, Error> {
    for index in 1..list.len() {
        if compare(&list.get(index - 1, budget)?, &list.get(index, budget)?, budget)?.is_gt() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn sum<'a>(list: &List<'a>, budget: &Budget) -> Outcome<'a> {
    budget.charge(list.len() * UNIT)?;
    let mut items = list.iter(budget);
    let first = match (items.next(), list) {
        (Some(first), _) => first?,
        (None, List::Json(_, Some(schema))) if schema.items().is_some_and(|items| items.type_name() == "number") => {
            Value::Double(0.0)
        }
        (None, _) => Value::Int(0),
    };

    if !matches!(first, Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::Duration(_)) {
        return Err(Error::NoSuchOverload);
    }
    items.try_fold(first, |sum, item| arithmetic("_+_", &sum, &item?, budget))
}

fn extreme<'a>(name: &str, mut items: impl Iterator<Item = Outcome<'a>>, budget: &Budget) -> Outcome<'a> {
    let better = if name == "min" { Ordering::Less } else { Ordering::Greater };
    let first = items.next().ok_or_else(|| Error::new(format!("{name} called on empty list")))??;
    items.try_fold(first, |best, item| {
        let item = item?;
        Ok(if compare(&item, &best, budget)? == better { item } else { best })
    })
}

fn position<'a>(
    list: &List<'a>,
    indexes: impl Iterator<Item = usize>,
    wanted: &Value<'a>,
    budget: &Budget,
) -> Outcome<'a> {
    for index in indexes {
        if equal(&list.get(index, budget)?, wanted, budget)? {
            return Ok(Value::Int(index as i64));
        }
    }
    Ok(Value::Int(-1))
}

fn distinct<'a>(list: &List<'a>, budget: &Budget) -> Outcome<'a> {
    let mut kept = Vec::new();
    let mut strings = BTreeMap::new();
    'items: for item in list.iter(budget) {
        let item = item?;
        if matches!(item, Value::String(_)) {
            if !Key::insert(&mut strings, &item, Value::Null, budget)? {
                continue;
            }
        } else {
            for earlier in &kept {
                if equal(earlier, &item, budget)? {
                    continue 'items;
                }
            }
        }

        budget.charge(ITEM_TICKS)?;
        kept.push(item);
    }
    Value::prepaid_list(kept, budget)
}

fn flatten<'a>(list: &List<'a>, levels: i64, flat: &mut Vec<Value<'a>>, budget: &Budget) -> Result<(), Error> {
    for item in list.iter(budget) {
        budget.charge(ITEM_TICKS)?;
        match item? {
            Value::List(inner) if levels > 0 => flatten(&inner, levels - 1, flat, budget)?,
            other => flat.push(other),
        }
    }
    Ok(())
}

fn join<'a>(list: &List<'a>, separator: &str, budget: &Budget) -> Outcome<'a> {
    let mut joined = String::new();
    for (index, item) in list.iter(budget).enumerate() {
        let item = item?;
        let part = item.as_str().ok_or(Error::NoSuchOverload)?;
        budget.charge(UNIT + separator.len() + part.len())?;
        joined.extend([if index == 0 { "" } else { separator }, part]);
    }
    Ok(Value::prepaid_string(joined))
}

/// Whether `list` has an item that is in `other` (`is_in`), or one that is not.
fn has_item<'a>(list: &List<'a>, other: &List<'a>, is_in: bool, budget: &Budget) -> Result<bool, Error> {
    for item in list.iter(budget) {
        budget.charge(UNIT)?;
        if contains(other, &item?, budget)? == is_in {
            return Ok(true);
        }
    }
    Ok(false)
}
