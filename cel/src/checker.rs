//! The type checker, with cel-go's error messages.
//!
//! It reports only what cannot work at run time. Where cel-go is stricter (mixed list literals, `1 == 1.0`, an object
//! used as a map, a method called as a global function), it gives `dyn` or accepts the call.

use super::ast::{Call, Comprehension, Element, Expr, Form, Kind, Literal, Selection};
use super::error::{Issue, excerpt};
use super::program::Environment;
use super::{Pattern, Type, library, types};

/// Errors reported for one expression.
const ISSUES_MAX: usize = 10;

/// The type of an expression.
pub(super) fn check(expr: &Expr, environment: &Environment) -> Result<Type, Vec<Issue>> {
    let mut checker = Checker { environment, locals: Vec::new(), issues: Vec::new() };
    let result = checker.check(expr);
    if checker.issues.is_empty() { Ok(result) } else { Err(checker.issues) }
}

struct Checker<'e> {
    environment: &'e Environment,
    locals: Vec<Type>,
    issues: Vec<Issue>,
}

/// The value type of an optional, and whether there was an optional.
fn unwrapped(operand: Type) -> (Type, bool) {
    match operand {
        Type::Optional(inner) => (Type::clone(&inner), true),
        other => (other, false),
    }
}

/// The type that covers all items of a literal.
fn common(types: Vec<Type>) -> Type {
    types.into_iter().reduce(|a, b| a.join(&b).unwrap_or(Type::Dyn)).unwrap_or(Type::Dyn)
}

impl Checker<'_> {
    /// Records an error and returns `dyn`, so that one mistake is reported once.
    fn report(&mut self, at: &Expr, message: std::fmt::Arguments<'_>) -> Type {
        if self.issues.len() < ISSUES_MAX {
            self.issues.push(Issue { offset: at.offset as usize, message: message.to_string() });
        }
        Type::Dyn
    }

    fn undeclared(&mut self, at: &Expr, name: &str) -> Type {
        self.report(at, format_args!("undeclared reference to '{}' (in container '')", excerpt(name)))
    }

    fn no_overload(&mut self, at: &Expr, name: &str, has_receiver: bool, args: &[Type]) -> Type {
        let (receiver, args) = args.split_at(usize::from(has_receiver));
        let receiver = receiver.first().map_or_else(String::new, |receiver| format!("{receiver}."));
        let args: Vec<String> = args.iter().take(ISSUES_MAX).map(Type::to_string).collect();
        let args = args.join(", ");
        self.report(at, format_args!("found no matching overload for '{name}' applied to '{receiver}({args})'"))
    }

    fn require(&mut self, at: &Expr, expected: &Type, actual: &Type) {
        if !expected.accepts(actual) {
            self.report(at, format_args!("expected type '{expected}' but found '{actual}'"));
        }
    }

    fn condition(&mut self, expr: &Expr) -> Type {
        let actual = self.check(expr);
        self.require(expr, &Type::Bool, &actual);
        Type::Bool
    }

    fn check(&mut self, expr: &Expr) -> Type {
        match &expr.kind {
            Kind::Literal(literal) => literal_type(literal),
            Kind::Global(name) => self.global(expr, name),
            Kind::Local(index) => self.locals[*index].clone(),
            Kind::Select(operand, field, selection) => self.select(expr, operand, field, *selection),
            Kind::Index(parts, is_optional) => self.index(expr, parts, *is_optional),
            Kind::Call(call) => self.call(expr, call),
            Kind::Logical(terms, _) => self.logical(terms),
            Kind::Conditional(parts) => self.conditional(expr, parts),
            Kind::List(items) => self.list(items),
            Kind::Map(None, entries) => self.map(entries),
            Kind::Map(Some(name), entries) => self.object(expr, name, entries),
            Kind::Bind(parts) => self.binding(expr, parts),
            Kind::Comprehension(comprehension) => self.comprehension(comprehension),
        }
    }

    fn global(&mut self, expr: &Expr, name: &str) -> Type {
        match self.environment.globals.get(name) {
            Some(declared) => declared.clone(),
            None if types::named(name).is_some() => Type::Opaque("type"),
            None => self.undeclared(expr, name),
        }
    }

    fn select(&mut self, expr: &Expr, operand: &Expr, field: &str, selection: Selection) -> Type {
        let (operand, is_optional) = unwrapped(self.check(operand));
        let found = self.field(expr, &operand, field);
        match selection {
            Selection::Presence => Type::Bool,
            Selection::Required if !is_optional => found,
            _ => Type::optional(found),
        }
    }

    fn field(&mut self, expr: &Expr, operand: &Type, field: &str) -> Type {
        let found = match operand {
            Type::Dyn => Some(Type::Dyn),
            Type::Map(_, value) => Some(Type::clone(value)),
            Type::Object(object) => object.field(field),
            _ if *operand == Type::VARIABLES => self.environment.variables.get(field).cloned(),
            _ if *operand == Type::AUTHORIZER && field == "requestResource" => Some(Type::RESOURCE_CHECK),
            _ => return self.report(expr, format_args!("type '{operand}' does not support field selection")),
        };
        found.unwrap_or_else(|| self.report(expr, format_args!("undefined field '{}'", excerpt(field))))
    }

    fn index(&mut self, expr: &Expr, [operand, key]: &[Expr; 2], is_optional: bool) -> Type {
        let (operand, is_chained) = unwrapped(self.check(operand));
        let key = self.check(key);

        let found = match &operand {
            Type::List(item) if key.is_number() || key == Type::Dyn => Type::clone(item),
            Type::Map(declared, value) if declared.join(&key).is_some() => Type::clone(value),
            Type::Object(_) if Type::String.accepts(&key) => Type::Dyn,
            Type::Dyn => Type::Dyn,
            _ if operand == Type::VARIABLES => Type::Dyn,
            _ => self.no_overload(expr, if is_optional { "_[?_]" } else { "_[_]" }, false, &[operand, key]),
        };
        if is_optional || is_chained { Type::optional(found) } else { found }
    }

    fn call(&mut self, expr: &Expr, call: &Call) -> Type {
        let mut args = Vec::new();
        for arg in &call.args {
            args.push(self.check(arg));
        }

        let Some(function) = call.function else { return self.undeclared(expr, &call.name) };
        self.check_literal_argument(call);
        function.result_type(&args).unwrap_or_else(|| self.no_overload(expr, &call.name, call.has_receiver, &args))
    }

    /// Rejects a constant regular expression, duration or timestamp that would fail on every evaluation.
    fn check_literal_argument(&mut self, call: &Call) {
        let position = usize::from(matches!(&*call.name, "matches" | "find" | "findAll"));
        let Some(arg @ Expr { kind: Kind::Literal(Literal::String(text)), .. }) = call.args.get(position) else {
            return;
        };

        let is_valid = match &*call.name {
            "duration" => library::time::parse_duration(text).is_some(),
            "timestamp" => library::time::parse_timestamp(text).is_some(),
            _ => position == 0 || Pattern::check_syntax(text).is_ok(),
        };
        if !is_valid {
            self.report(arg, format_args!("invalid {} argument", call.name));
        }
    }

    fn logical(&mut self, terms: &[Expr]) -> Type {
        for term in terms {
            self.condition(term);
        }
        Type::Bool
    }

    fn conditional(&mut self, expr: &Expr, [condition, then, otherwise]: &[Expr; 3]) -> Type {
        let args = [self.check(condition), self.check(then), self.check(otherwise)];
        match args[1].join(&args[2]) {
            Some(joined) if Type::Bool.accepts(&args[0]) => joined,
            _ => self.no_overload(expr, "_?_:_", false, &args),
        }
    }

    fn element(&mut self, element: &Element) -> Type {
        let actual = self.check(&element.value);
        if !element.is_optional {
            return actual;
        }
        self.require(&element.value, &Type::optional(Type::Dyn), &actual);
        unwrapped(actual).0
    }

    fn list(&mut self, items: &[Element]) -> Type {
        let mut types = Vec::new();
        for item in items {
            types.push(self.element(item));
        }
        Type::list(common(types))
    }

    fn map(&mut self, entries: &[(Expr, Element)]) -> Type {
        let mut keys = Vec::new();
        let mut values = Vec::new();
        for (key, value) in entries {
            keys.push(self.check(key));
            values.push(self.element(value));
        }
        Type::map(common(keys), common(values))
    }

    fn object(&mut self, expr: &Expr, name: &str, entries: &[(Expr, Element)]) -> Type {
        let object = self.environment.constructible(name).unwrap_or_else(|| self.undeclared(expr, name));
        for (key, value) in entries {
            let Kind::Literal(Literal::String(field)) = &key.kind else { continue };
            let declared = self.field(key, &object, field);
            let actual = self.element(value);
            if !declared.accepts(&actual) {
                let provided = format_args!("but provided type is '{actual}'");
                self.report(key, format_args!("expected type of field '{field}' is '{declared}' {provided}"));
            }
        }
        object
    }

    fn binding(&mut self, at: &Expr, [value, body]: &[Expr; 2]) -> Type {
        if !self.environment.has_bindings {
            return self.undeclared(at, "cel");
        }

        let value = self.check(value);
        self.locals.push(value);
        let result = self.check(body);
        self.locals.pop();
        result
    }

    fn comprehension(&mut self, comprehension: &Comprehension) -> Type {
        let outer = self.locals.len();
        let range = self.check(&comprehension.range);
        self.bind(comprehension, &range);

        if let Some(filter) = &comprehension.filter {
            self.condition(filter);
        }

        let body = self.check(&comprehension.body);
        let first = self.locals[outer].clone();
        self.locals.truncate(outer);
        self.comprehension_result(comprehension, first, body)
    }

    /// Declares the variables of a comprehension over `range`.
    fn bind(&mut self, comprehension: &Comprehension, range: &Type) {
        let is_over_optional = matches!(comprehension.form, Form::OptMap | Form::OptFlatMap);
        let (key, value) = match (range, is_over_optional) {
            (Type::Dyn, _) => (Type::Dyn, Type::Dyn),
            (Type::Optional(inner), true) | (Type::List(inner), false) => (Type::Int, Type::clone(inner)),
            (Type::Map(key, value), false) => (Type::clone(key), Type::clone(value)),
            (Type::Object(_), false) => (Type::String, Type::Dyn),
            _ => {
                let expected = if is_over_optional { "optional" } else { "list, map," };
                let problem = format_args!("cannot be range of a comprehension (must be {expected} or dynamic)");
                (self.report(&comprehension.range, format_args!("expression of type '{range}' {problem}")), Type::Dyn)
            }
        };

        match range {
            _ if comprehension.has_two_variables => self.locals.extend([key, value]),
            Type::List(_) | Type::Optional(_) => self.locals.push(value),
            _ => self.locals.push(key),
        }
    }

    /// `first` is the type of the comprehension's first variable.
    fn comprehension_result(&mut self, comprehension: &Comprehension, first: Type, body: Type) -> Type {
        let (expected, result) = match comprehension.form {
            Form::All | Form::Exists | Form::ExistsOne => (Type::Bool, Type::Bool),
            Form::Filter => (Type::Bool, Type::list(first)),
            Form::SortBy => (Type::Dyn, Type::list(first)),
            Form::Map => (Type::Dyn, Type::list(body.clone())),
            Form::TransformMap => (Type::Dyn, Type::map(first, body.clone())),
            Form::TransformMapEntry => (Type::map(Type::Dyn, Type::Dyn), body.clone()),
            Form::OptMap => (Type::Dyn, Type::optional(body.clone())),
            Form::OptFlatMap => (Type::optional(Type::Dyn), body.clone()),
        };
        self.require(&comprehension.body, &expected, &body);
        result
    }
}

fn literal_type(literal: &Literal) -> Type {
    match literal {
        Literal::Null => Type::Null,
        Literal::Bool(_) => Type::Bool,
        Literal::Int(_) => Type::Int,
        Literal::Uint(_) => Type::Uint,
        Literal::Double(_) => Type::Double,
        Literal::String(_) => Type::String,
        Literal::Bytes(_) => Type::Bytes,
    }
}
