//! `==` and `+` on lists whose `x-kubernetes-list-type` is `set` or `map` (apiserver `pkg/cel/common/values.go`).
//!
//! The left operand decides. Its order has no meaning for `==`, and `+` merges: an item replaces the one with its identity,
//! or else is appended. Items are found through an index, so both take time in proportion to the lists' lengths.

use std::collections::BTreeMap;

use super::compare::{equal, length};
use super::value::{ENTRY_TICKS, ITEM_TICKS, Key, List, Outcome};
use super::{Budget, Error, Schema, Value};

/// An item of a set, or the key fields of an item of a map list.
struct Identity<'a>(Vec<Value<'a>>);

/// Equal identities have equal digests. What cannot be a map's key, such as a timestamp, is `None`.
type Digest<'a> = Vec<Option<Key<'a>>>;

impl<'a> Identity<'a> {
    fn of(item: &Value<'a>, schema: &'a dyn Schema, budget: &Budget) -> Result<Self, Error> {
        let keys = schema.list_map_keys();
        let mut parts = Vec::new();
        match item {
            Value::Map(fields) if !keys.is_empty() => {
                for key in keys {
                    parts.push(fields.get(&Value::from(key.as_str()), budget)?.unwrap_or(Value::Null));
                }
            }
            _ => parts.push(item.clone()),
        }

        budget.charge(parts.iter().map(|part| ENTRY_TICKS + length(part)).sum())?;
        Ok(Self(parts))
    }

    fn digest(&self) -> Digest<'a> {
        self.0.iter().map(Key::new).collect()
    }

    fn equals(&self, other: &Self, budget: &Budget) -> Result<bool, Error> {
        for (left, right) in self.0.iter().zip(&other.0) {
            if !equal(left, right, budget)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Whether two lists of one length have the same items from the index `start` on, each as often.
pub(super) fn have_same_items<'a>(
    left: &List<'a>,
    right: &List<'a>,
    start: usize,
    schema: &'a dyn Schema,
    budget: &Budget,
) -> Result<bool, Error> {
    let mut unmatched: BTreeMap<Digest<'a>, Vec<Value<'a>>> = BTreeMap::new();
    for index in start..left.len() {
        let item = left.get(index, budget)?;
        unmatched.entry(Identity::of(&item, schema, budget)?.digest()).or_default().push(item);
    }

    for index in start..right.len() {
        let item = right.get(index, budget)?;
        let Some(candidates) = unmatched.get_mut(&Identity::of(&item, schema, budget)?.digest()) else {
            return Ok(false);
        };
        let Some(at) = position(candidates.as_slice(), |candidate| equal(candidate, &item, budget))? else {
            return Ok(false);
        };
        candidates.swap_remove(at);
    }
    Ok(true)
}

/// `left + right`, which is again a list of `schema`.
pub(super) fn merge<'a>(left: &List<'a>, right: &List<'a>, schema: &'a dyn Schema, budget: &Budget) -> Outcome<'a> {
    let mut items: Vec<Value<'a>> = Vec::new();
    let mut places: BTreeMap<Digest<'a>, Vec<(Identity<'a>, usize)>> = BTreeMap::new();

    for item in left.iter(budget).chain(right.iter(budget)) {
        budget.charge(ITEM_TICKS)?;
        let item = item?;
        let identity = Identity::of(&item, schema, budget)?;

        let candidates = places.entry(identity.digest()).or_default();
        match position(candidates.as_slice(), |(known, _)| known.equals(&identity, budget))? {
            Some(at) => items[candidates[at].1] = item,
            None => {
                candidates.push((identity, items.len()));
                items.push(item);
            }
        }
    }
    Value::prepaid_list_of(items, Some(schema), budget)
}

fn position<T>(items: &[T], is_wanted: impl Fn(&T) -> Result<bool, Error>) -> Result<Option<usize>, Error> {
    for (index, item) in items.iter().enumerate() {
        if is_wanted(item)? {
            return Ok(Some(index));
        }
    }
    Ok(None)
}
