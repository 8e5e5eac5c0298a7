//! Evaluates the macros that bind variables: `all`, `exists`, `map`, `filter` and their relatives.

use std::collections::BTreeMap;

use super::ast::{Comprehension, Form};
use super::budget::UNIT;
use super::compare::sorted;
use super::interpreter::{Interpreter, Junction};
use super::value::{Entries, ITEM_TICKS, Key, Outcome};
use super::{Budget, Error, Value};

/// What a comprehension has gathered so far.
enum Accumulator<'a> {
    Junction(Junction),
    Count(usize),
    List(Vec<Value<'a>>),
    Map(BTreeMap<Key<'a>, Value<'a>>),
    /// Sort keys and their items.
    Sort(Vec<(Value<'a>, Value<'a>)>),
    Optional(Value<'a>),
}

impl<'a> Interpreter<'_, 'a> {
    pub(super) fn comprehension(&mut self, comprehension: &'a Comprehension) -> Outcome<'a> {
        let range = self.evaluate(&comprehension.range)?;
        let outer = self.locals.len();
        let result = self.iterate(comprehension, &range);
        self.locals.truncate(outer);
        result
    }

    fn iterate(&mut self, comprehension: &'a Comprehension, range: &Value<'a>) -> Outcome<'a> {
        let budget = self.budget;
        let outer = self.locals.len();
        let mut accumulator = Accumulator::new(comprehension.form);
        let mut entries = entries(comprehension.form, range, budget)?;

        while self.bind_next(&mut entries, comprehension, range)? {
            if comprehension.filter.as_ref().map_or(Ok(true), |filter| self.condition(filter))? {
                let body = self.evaluate(&comprehension.body);
                if accumulator.add(comprehension.form, &self.locals[outer], body, budget)? {
                    break;
                }
            }
            self.locals.truncate(outer);
        }
        accumulator.finish(budget)
    }

    /// Binds the variables to the next entry; `false` if there is none.
    fn bind_next(
        &mut self,
        entries: &mut Entries<'_, 'a>,
        comprehension: &Comprehension,
        range: &Value<'a>,
    ) -> Result<bool, Error> {
        let Some((key, value)) = entries.next().transpose()? else { return Ok(false) };
        self.budget.charge(UNIT)?;
        match range {
            _ if comprehension.has_two_variables => self.locals.extend([key, value]),
            Value::Map(_) => self.locals.push(key),
            _ => self.locals.push(value),
        }
        Ok(true)
    }
}

/// The indexes and items of a list, the keys and values of a map, or the value of an optional.
fn entries<'s, 'a>(form: Form, range: &'s Value<'a>, budget: &'s Budget) -> Result<Entries<'s, 'a>, Error> {
    Ok(match (range, matches!(form, Form::OptMap | Form::OptFlatMap)) {
        (Value::List(list), false) => {
            Box::new(list.iter(budget).zip(0..).map(|(item, index)| Ok((Value::Int(index), item?))))
        }
        (Value::Map(map), false) => map.iter(budget),
        (Value::Optional(inner), true) => Box::new(inner.iter().map(|inner| Ok((Value::Null, inner.content.clone())))),
        _ => return Err(Error::NoSuchOverload),
    })
}

impl<'a> Accumulator<'a> {
    fn new(form: Form) -> Self {
        match form {
            Form::All | Form::Exists => Self::Junction(Junction::new(form == Form::Exists)),
            Form::ExistsOne => Self::Count(0),
            Form::Filter | Form::Map => Self::List(Vec::new()),
            Form::TransformMap | Form::TransformMapEntry => Self::Map(BTreeMap::new()),
            Form::SortBy => Self::Sort(Vec::new()),
            Form::OptMap | Form::OptFlatMap => Self::Optional(Value::Optional(None)),
        }
    }

    /// Takes the body's result for the entry whose first variable is `first`; `true` if that decides the result.
    fn add(&mut self, form: Form, first: &Value<'a>, body: Outcome<'a>, budget: &Budget) -> Result<bool, Error> {
        let truth = |body: Outcome<'a>| body?.as_bool().ok_or(Error::NoSuchOverload);
        match self {
            Self::Junction(junction) => return junction.is_decided_by(truth(body)),
            Self::Count(count) => *count += usize::from(truth(body)?),
            Self::List(items) => {
                let item = if form == Form::Map { Some(body?) } else { truth(body)?.then(|| first.clone()) };
                if let Some(item) = item {
                    budget.charge(ITEM_TICKS)?;
                    items.push(item);
                }
            }
            Self::Map(entries) if form == Form::TransformMap => {
                Key::insert(entries, first, body?, budget)?;
            }
            Self::Map(entries) => {
                let Value::Map(added) = body? else { return Err(Error::NoSuchOverload) };
                for entry in added.iter(budget) {
                    let (key, value) = entry?;
                    if !Key::insert(entries, &key, value, budget)? {
                        return Err(Error::new("insert failed: key already exists"));
                    }
                }
            }
            Self::Sort(pairs) => {
                budget.charge(2 * ITEM_TICKS)?;
                pairs.push((body?, first.clone()));
            }
            Self::Optional(result) => {
                *result = Value::optional(if form == Form::OptMap { Some(body?) } else { body?.into_option()? })?;
            }
        }
        Ok(false)
    }

    fn finish(self, budget: &Budget) -> Outcome<'a> {
        match self {
            Self::Junction(junction) => junction.result.map(Value::Bool),
            Self::Count(count) => Ok(Value::Bool(count == 1)),
            Self::List(items) => Value::prepaid_list(items, budget),
            Self::Map(entries) => Value::map(entries, budget),
            Self::Sort(pairs) => sorted(pairs, budget),
            Self::Optional(result) => Ok(result),
        }
    }
}
