//! The worst-case cost of an expression.
//!
//! The estimate is coarse and errs on the low side: it knows only the lengths of lists and maps. What bounds an evaluation is
//! its [`Budget`](crate::Budget).

use super::ast::{Expr, Kind};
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

struct Estimator<'s> {
    schema: &'s dyn Schema,
    locals: Vec<Option<&'s dyn Schema>>,
    steps: f64,
}

impl<'s> Estimator<'s> {
    /// Counts an expression that is evaluated `times` times, and returns its schema if it is part of the object.
    fn visit(&mut self, expr: &Expr, times: f64) -> Option<&'s dyn Schema> {
        self.steps += times;
        match &expr.kind {
            Kind::Global(_) => Some(self.schema),
            Kind::Local(index) => self.locals[*index],
            Kind::Select(operand, field, _) => {
                let operand = self.visit(operand, times)?;
                operand.field(field).or_else(|| operand.field(&unescape(field)?))
            }
            Kind::Index(parts, _) => {
                self.visit(&parts[1], times);
                element(self.visit(&parts[0], times)?)
            }
            Kind::Bind(parts) => {
                let value = self.visit(&parts[0], times);
                self.locals.push(value);
                let result = self.visit(&parts[1], times);
                self.locals.pop();
                result
            }
            Kind::Comprehension(inner) => {
                let range = self.visit(&inner.range, times);
                let collection = range.filter(|range| element(*range).is_some());
                let bound = collection.map(Schema::length_max);
                let count = match &inner.range.kind {
                    Kind::List(items) => items.len() as f64,
                    _ => bound.map_or(1.0, |bound| bound.map_or(ITEMS_UNBOUNDED, |bound| bound as f64)),
                };

                let outer = self.locals.len();
                if inner.has_two_variables {
                    self.locals.extend([None, range.and_then(element)]);
                } else {
                    self.locals.push(range.and_then(Schema::items));
                }
                for part in inner.filter.iter().chain([&inner.body]) {
                    self.visit(part, times * count);
                }
                self.locals.truncate(outer);
                None
            }
            _ => {
                for child in expr.children() {
                    self.visit(child, times);
                }
                None
            }
        }
    }
}

/// The schema of a list's items or a map's values.
fn element(schema: &dyn Schema) -> Option<&dyn Schema> {
    schema.values().or_else(|| schema.items())
}
