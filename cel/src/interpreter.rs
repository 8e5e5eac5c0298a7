//! Evaluates a syntax tree, charging every step to a [`Budget`].
//!
//! The recursive functions are kept small: an unoptimised build gives every temporary its own stack slot.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use indexmap::IndexMap;

use super::ast::{Call, Element, Expr, Kind, Literal, Selection};
use super::budget::{MINOR_STEP, UNIT};
use super::compare::equal;
use super::error::excerpt;
use super::limits::EVALUATION_DEPTH_MAX;
use super::value::{ITEM_TICKS, Key, Map, Outcome};
use super::{Budget, CompileError, Error, Program, Value, types, unescape};

/// A policy's variables by name, in the order of their declaration.
pub type Variables = IndexMap<String, Result<Program, CompileError>>;

/// The values of the variables for one or more evaluations.
#[derive(Default)]
pub struct Activation<'a> {
    globals: Vec<(&'a str, Value<'a>)>,
    variables: Option<&'a Variables>,
    /// The policy variables that have been evaluated, by index.
    evaluated: RefCell<HashMap<usize, Outcome<'a>>>,
}

impl<'a> Activation<'a> {
    /// Binds a variable.
    #[must_use]
    pub fn with(mut self, name: &'a str, value: Value<'a>) -> Self {
        self.globals.push((name, value));
        self
    }

    /// Binds `variables`. Each is evaluated when it is first read, and at most once.
    #[must_use]
    pub fn with_variables(mut self, variables: &'a Variables) -> Self {
        self.variables = Some(variables);
        self.with("variables", Value::Variables)
    }
}

/// Evaluates one expression, `depth` levels into another evaluation.
pub(super) fn evaluate<'a>(root: &'a Expr, activation: &Activation<'a>, budget: &Budget, depth: usize) -> Outcome<'a> {
    budget.limited(|| {
        Interpreter { activation, budget, locals: Vec::new(), failed_locals: Vec::new(), depth }.evaluate(root)
    })
}

pub(super) struct Interpreter<'e, 'a> {
    activation: &'e Activation<'a>,
    pub(super) budget: &'e Budget,
    pub(super) locals: Vec<Value<'a>>,
    /// The locals of `cel.bind` whose value is an error, by index.
    failed_locals: Vec<(usize, Error)>,
    depth: usize,
}

/// Levels that reading a policy variable counts for: it takes about as much stack as these.
const VARIABLE_DEPTH: usize = 2;

impl<'a> Interpreter<'_, 'a> {
    pub(super) fn evaluate(&mut self, expr: &'a Expr) -> Outcome<'a> {
        self.enter(expr)?;
        let result = match &expr.kind {
            Kind::Literal(literal) => self.literal(literal),
            Kind::Global(name) => self.global(name),
            Kind::Local(index) => self.local(*index),
            Kind::Bind(parts) => self.bind(parts),
            Kind::Select(operand, field, selection) => self.select(operand, field, *selection),
            Kind::Index(parts, is_optional) => self.index(parts, *is_optional),
            Kind::Call(call) => self.call(call),
            Kind::Logical(terms, is_or) => self.logical(terms, *is_or),
            Kind::Conditional(parts) => self.conditional(parts),
            Kind::List(items) => self.list(items),
            Kind::Map(_, entries) => self.map(entries),
            Kind::Comprehension(comprehension) => self.comprehension(comprehension),
        };
        self.depth -= 1;
        result
    }

    /// Charges a step and descends one level.
    fn enter(&mut self, expr: &Expr) -> Result<(), Error> {
        self.budget.charge(match expr.kind {
            Kind::Literal(_) | Kind::Logical(..) | Kind::Conditional(_) | Kind::Select(.., Selection::Presence) => {
                MINOR_STEP
            }
            _ => UNIT,
        })?;

        if self.depth >= EVALUATION_DEPTH_MAX {
            return Err(Error::new(format!("evaluation depth exceeds the limit of {EVALUATION_DEPTH_MAX}")));
        }
        self.depth += 1;
        Ok(())
    }

    pub(super) fn condition(&mut self, expr: &'a Expr) -> Result<bool, Error> {
        self.evaluate(expr)?.as_bool().ok_or(Error::NoSuchOverload)
    }

    fn literal(&self, literal: &'a Literal) -> Outcome<'a> {
        Ok(match literal {
            Literal::Null => Value::Null,
            Literal::Bool(flag) => Value::Bool(*flag),
            Literal::Int(number) => Value::Int(*number),
            Literal::Uint(number) => Value::Uint(*number),
            Literal::Double(number) => Value::Double(*number),
            Literal::String(text) => Value::from(&**text),
            Literal::Bytes(bytes) => self.budget.charge(bytes.len()).map(|()| Value::Bytes((**bytes).into()))?,
        })
    }

    fn global(&self, name: &str) -> Outcome<'a> {
        let bound = self.activation.globals.iter().find(|(bound, _)| *bound == name).map(|(_, value)| value.clone());
        let found = bound.or_else(|| types::named(name).map(Value::Type));
        found.ok_or_else(|| Error::new(format!("no such attribute(s): {}", excerpt(name))))
    }

    fn local(&self, index: usize) -> Outcome<'a> {
        match self.failed_locals.iter().find(|(failed, _)| *failed == index) {
            Some((_, error)) => Err(error.clone()),
            None => Ok(self.locals[index].clone()),
        }
    }

    /// An error in the value counts only where the body reads it, as in cel-go.
    fn bind(&mut self, [value, body]: &'a [Expr; 2]) -> Outcome<'a> {
        let failed_outside = self.failed_locals.len();
        match self.evaluate(value) {
            Ok(value) => self.locals.push(value),
            Err(error) if error.is_fatal() => return Err(error),
            Err(error) => {
                self.failed_locals.push((self.locals.len(), error));
                self.locals.push(Value::Null);
            }
        }

        let result = self.evaluate(body);
        self.locals.pop();
        self.failed_locals.truncate(failed_outside);
        result
    }

    fn select(&mut self, operand: &'a Expr, field: &'a str, selection: Selection) -> Outcome<'a> {
        let operand = self.evaluate(operand)?;
        let key = self.field_key(&operand, field)?;
        self.access(operand, &key, selection)
    }

    /// The key for a field name. In JSON without a schema, an escaped name finds its property too.
    fn field_key(&self, operand: &Value<'a>, field: &'a str) -> Outcome<'a> {
        let name = match operand {
            Value::Map(Map::Json(map, None)) => match unescape(field) {
                Some(name) if !map.contains_key(field) => Some(name),
                _ => None,
            },
            _ => None,
        };
        name.map_or_else(|| Ok(field.into()), |name| Value::string(&name, self.budget))
    }

    fn index(&mut self, [operand, key]: &'a [Expr; 2], is_optional: bool) -> Outcome<'a> {
        let operand = self.evaluate(operand)?;
        let key = self.evaluate(key)?;
        self.access(operand, &key, if is_optional { Selection::Optional } else { Selection::Required })
    }

    /// Reads a field, key or index. An optional operand makes the access optional.
    fn access(&self, operand: Value<'a>, key: &Value<'a>, selection: Selection) -> Outcome<'a> {
        let is_chained = matches!(operand, Value::Optional(_));
        let selection = if is_chained && selection == Selection::Required { Selection::Optional } else { selection };
        let operand = if is_chained { operand.into_option()? } else { Some(operand) };

        let found = match &operand {
            Some(Value::Variables) => self.variable(key)?,
            Some(operand) => self.lookup(operand, key, selection)?,
            None => None,
        };

        match selection {
            Selection::Presence => Ok(Value::Bool(found.is_some())),
            Selection::Optional => Value::optional(found),
            Selection::Required => found.ok_or_else(|| not_found(operand.as_ref(), key)),
        }
    }

    fn lookup(&self, operand: &Value<'a>, key: &Value<'a>, selection: Selection) -> Result<Option<Value<'a>>, Error> {
        match operand {
            Value::Map(map @ Map::Domains(_)) => match map.get(key, self.budget)? {
                None => Value::map(BTreeMap::new(), self.budget).map(Some),
                found => Ok(found),
            },
            Value::Map(map) => {
                // A property that is null is not set.
                let is_unset = |value: &Value<'_>| matches!(value, Value::Null) && map.is_object();
                Ok(map.get(key, self.budget)?.filter(|value| selection == Selection::Required || !is_unset(value)))
            }
            Value::List(list) => {
                let index = match key {
                    Value::Int(index) => usize::try_from(*index).ok(),
                    Value::Uint(index) => usize::try_from(*index).ok(),
                    Value::Double(index) if index.fract() == 0.0 => (*index >= 0.0).then_some(*index as usize),
                    _ => return Err(Error::new(format!("unsupported index type '{}' in list", key.type_name()))),
                };
                index.filter(|index| *index < list.len()).map(|index| list.get(index, self.budget)).transpose()
            }
            Value::Authorizer(builder) if key.as_str() == Some("requestResource") => {
                builder.request_resource(self.budget)
            }
            // Other values have no fields: cel-go reports them as absent.
            _ => Ok(None),
        }
    }

    fn variable(&self, name: &Value<'a>) -> Result<Option<Value<'a>>, Error> {
        let name = name.as_str().ok_or(Error::NoSuchOverload)?;
        self.budget.charge(name.len())?;
        let Some((index, _, program)) = self.activation.variables.and_then(|all| all.get_full(name)) else {
            return Ok(None);
        };

        if !self.activation.evaluated.borrow().contains_key(&index) {
            let result = match program {
                Ok(program) => evaluate(&program.root, self.activation, self.budget, self.depth + VARIABLE_DEPTH),
                Err(error) => Err(Error::new(error.to_string())),
            };
            let result = result.map_err(|error| variable_error(name, error));
            self.activation.evaluated.borrow_mut().insert(index, result);
        }
        self.activation.evaluated.borrow().get(&index).cloned().transpose()
    }

    /// `item in [constants]`, without building the list. Upstream does not charge for it either, and it is common in
    /// loops.
    fn is_among(&mut self, item: &'a Expr, constants: &'a [Element]) -> Outcome<'a> {
        let item = self.evaluate(item)?;
        for constant in constants {
            let Kind::Literal(literal) = &constant.value.kind else { continue };
            if equal(&item, &self.literal(literal)?, self.budget)? {
                return Ok(Value::Bool(true));
            }
        }
        Ok(Value::Bool(false))
    }

    fn call(&mut self, call: &'a Call) -> Outcome<'a> {
        if let ("@in", [item, Expr { kind: Kind::List(items), .. }]) = (&*call.name, &call.args[..]) {
            self.budget.charge(items.len())?;
            if items.iter().all(Element::is_constant) {
                return self.is_among(item, items);
            }
        }

        let mut args = Vec::with_capacity(call.args.len());
        for arg in &call.args {
            // `or` and `orValue` do not evaluate the alternative to a value that is present.
            let is_decided = matches!(args[..], [Value::Optional(Some(_))]) && matches!(&*call.name, "or" | "orValue");
            args.push(if is_decided { Value::Optional(None) } else { self.evaluate(arg)? });
        }

        match call.function {
            Some(function) => function.call(&args, self.budget),
            None => Err(Error::NoSuchOverload),
        }
    }

    fn logical(&mut self, terms: &'a [Expr], is_or: bool) -> Outcome<'a> {
        let mut junction = Junction::new(is_or);
        for term in terms {
            if junction.is_decided_by(self.condition(term))? {
                break;
            }
        }
        junction.result.map(Value::Bool)
    }

    fn conditional(&mut self, [condition, then, otherwise]: &'a [Expr; 3]) -> Outcome<'a> {
        let branch = if self.condition(condition)? { then } else { otherwise };
        self.evaluate(branch)
    }

    fn element(&mut self, element: &'a Element) -> Result<Option<Value<'a>>, Error> {
        let value = self.evaluate(&element.value)?;
        if element.is_optional { value.into_option() } else { Ok(Some(value)) }
    }

    fn list(&mut self, items: &'a [Element]) -> Outcome<'a> {
        let mut list = Vec::new();
        for item in items {
            self.budget.charge(ITEM_TICKS)?;
            list.extend(self.element(item)?);
        }
        Value::prepaid_list(list, self.budget)
    }

    fn map(&mut self, entries: &'a [(Expr, Element)]) -> Outcome<'a> {
        let mut map = BTreeMap::new();
        for (key, element) in entries {
            let key = self.evaluate(key)?;
            if let Some(value) = self.element(element)? {
                Key::insert(&mut map, &key, value, self.budget)?;
            }
        }
        Value::map(map, self.budget)
    }
}

/// The state of `||`, `&&`, `exists` or `all`: an error counts only if no other term decides the result.
pub(super) struct Junction {
    is_or: bool,
    pub(super) result: Result<bool, Error>,
}

impl Junction {
    pub(super) fn new(is_or: bool) -> Self {
        Self { is_or, result: Ok(!is_or) }
    }

    pub(super) fn is_decided_by(&mut self, term: Result<bool, Error>) -> Result<bool, Error> {
        let is_decided = term == Ok(self.is_or);
        match term {
            Err(error) if error.is_fatal() => return Err(error),
            Err(_) if self.result.is_ok() => self.result = term,
            Ok(_) if is_decided => self.result = term,
            _ => {}
        }
        Ok(is_decided)
    }
}

fn not_found(operand: Option<&Value<'_>>, key: &Value<'_>) -> Error {
    let shown = match key {
        Value::String(name) => excerpt(name).to_owned(),
        Value::Int(index) => index.to_string(),
        Value::Uint(index) => index.to_string(),
        other => format!("a value of type {}", other.type_name()),
    };
    let problem = if matches!(operand, Some(Value::List(_))) { "index out of bounds" } else { "no such key" };
    Error::new(format!("{problem}: {shown}"))
}

fn variable_error(name: &str, error: Error) -> Error {
    if error.is_fatal() {
        return error;
    }
    Error::new(format!("composited variable \"{}\" fails to evaluate: {}", excerpt(name), excerpt(&error.to_string())))
}
