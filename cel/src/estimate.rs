//! The worst-case cost of an expression.
//!
//! The estimate is coarse and errs on the low side: it knows the lengths of lists and maps, and of the strings that an expression
//! builds from literals. What bounds an evaluation is its [`Budget`](crate::Budget).

use super::ast::{Call, Comprehension, Expr, Form, Kind, Literal};
use super::budget::UNIT;
use super::limits::ITEMS_UNBOUNDED;
use super::{Program, Schema, unescape};

impl Program {
    /// The steps of one evaluation in which each variable has this schema.
    pub fn estimate_steps(&self, schema: &dyn Schema) -> f64 {
        let mut estimator = Estimator { schema, locals: Vec::new(), steps: 0.0 };
        estimator.visit(&self.root, 1.0);
        estimator.steps
    }
}

/// What is known of an expression's value.
#[derive(Clone, Copy)]
enum Shape<'s> {
    Unknown,
    /// It is a part of the object.
    Field(&'s dyn Schema),
    /// The expression builds a list or a map of at most so many items.
    Items(f64),
    /// It builds a string of at least so many bytes.
    Bytes(f64),
}

impl<'s> Shape<'s> {
    fn of(schema: Option<&'s dyn Schema>) -> Self {
        schema.map_or(Self::Unknown, Self::Field)
    }

    fn schema(self) -> Option<&'s dyn Schema> {
        if let Self::Field(schema) = self { Some(schema) } else { None }
    }

    fn items(self) -> Option<f64> {
        match self {
            Self::Items(count) => Some(count),
            Self::Field(schema) if element(schema).is_some() => {
                Some(schema.length_max().map_or(ITEMS_UNBOUNDED, |bound| bound as f64))
            }
            Self::Field(_) | Self::Bytes(_) | Self::Unknown => None,
        }
    }

    fn bytes(self) -> Option<f64> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }
}

struct Estimator<'s> {
    schema: &'s dyn Schema,
    locals: Vec<Shape<'s>>,
    steps: f64,
}

impl<'s> Estimator<'s> {
    /// Counts an expression that is evaluated `times` times.
    fn visit(&mut self, expr: &Expr, times: f64) -> Shape<'s> {
        self.steps += times;
        match &expr.kind {
            Kind::Literal(Literal::String(text)) => Shape::Bytes(text.len() as f64),
            Kind::Global(_) => Shape::Field(self.schema),
            Kind::Local(index) => self.locals[*index],
            Kind::Select(operand, field, _) => {
                let operand = self.visit(operand, times).schema();
                Shape::of(operand.and_then(|operand| operand.field(field).or_else(|| operand.field(&unescape(field)?))))
            }
            Kind::Index(parts, _) => {
                self.visit(&parts[1], times);
                Shape::of(self.visit(&parts[0], times).schema().and_then(element))
            }
            Kind::Bind(parts) => {
                let value = self.visit(&parts[0], times);
                self.locals.push(value);
                let result = self.visit(&parts[1], times);
                self.locals.pop();
                result
            }
            Kind::Call(call) if &*call.name == "_+_" => self.visit_sum(call, times),
            Kind::Comprehension(inner) => self.visit_comprehension(inner, times),
            other => {
                for child in expr.children() {
                    self.visit(child, times);
                }
                match other {
                    Kind::List(items) => Shape::Items(items.len() as f64),
                    Kind::Map(_, entries) => Shape::Items(entries.len() as f64),
                    _ => Shape::Unknown,
                }
            }
        }
    }

    fn visit_sum(&mut self, call: &Call, times: f64) -> Shape<'s> {
        let parts: Vec<_> = call.args.iter().map(|part| self.visit(part, times)).collect();
        let sum = |size: fn(Shape<'s>) -> Option<f64>| parts.iter().copied().filter_map(size).reduce(|a, b| a + b);

        if let Some(bytes) = sum(Shape::bytes) {
            self.steps += times * bytes / UNIT as f64;
            return Shape::Bytes(bytes);
        }
        sum(Shape::items).map_or(Shape::Unknown, Shape::Items)
    }

    fn visit_comprehension(&mut self, inner: &Comprehension, times: f64) -> Shape<'s> {
        let range = self.visit(&inner.range, times);
        let count = range.items().unwrap_or(1.0);

        let outer = self.locals.len();
        if inner.has_two_variables {
            self.locals.extend([Shape::Unknown, Shape::of(range.schema().and_then(element))]);
        } else {
            self.locals.push(Shape::of(range.schema().and_then(Schema::items)));
        }
        for part in inner.filter.iter().chain([&inner.body]) {
            self.visit(part, times * count);
        }
        self.locals.truncate(outer);

        match inner.form {
            Form::Filter | Form::Map | Form::TransformMap | Form::SortBy => Shape::Items(count),
            _ => Shape::Unknown,
        }
    }
}

/// The schema of a list's items or a map's values.
fn element(schema: &dyn Schema) -> Option<&dyn Schema> {
    schema.values().or_else(|| schema.items())
}
