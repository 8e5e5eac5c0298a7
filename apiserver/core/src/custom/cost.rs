//! Estimates the worst-case cost of a rule from its schema, to reject a hopeless rule with its CRD.
//!
//! The estimate is coarse and errs on the low side: it knows the lengths of the schema's lists and maps only. What
//! bounds an evaluation is the run-time limit in [`crate::cel`].

use super::schema::{Additional, Schema};
use crate::cel::ast::{Expr, Kind};
use crate::cel::{Program, unescape};

/// Steps of one rule on one object: a hundred times upstream's limit, which has a finer estimate.
const STEPS_MAX: f64 = 1e9;
/// Items of a list or map that declares no bound: about what fits into a request.
const ITEMS_UNBOUNDED: f64 = 1e6;

/// How many values of a schema node one object may hold; `None` if only the size of a request bounds it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cardinality(Option<f64>);

impl Cardinality {
    pub(crate) const ONE: Self = Self(Some(1.0));

    /// The cardinality of the items of a list, or the values of a map, that has at most `count_max`.
    pub(crate) fn each(self, count_max: Option<u64>) -> Self {
        Self(self.0.zip(count_max).map(|(outer, count_max)| outer * count_max as f64))
    }
}

pub(super) fn is_excessive(rule: &Program, schema: &Schema, cardinality: Cardinality) -> bool {
    let mut estimator = Estimator { schema, locals: Vec::new(), steps: 0.0 };
    estimator.visit(&rule.root, cardinality.0.unwrap_or(ITEMS_UNBOUNDED));
    estimator.steps > STEPS_MAX
}

struct Estimator<'s> {
    schema: &'s Schema,
    locals: Vec<Option<&'s Schema>>,
    steps: f64,
}

impl<'s> Estimator<'s> {
    /// Counts an expression that is evaluated `times` times, and returns its schema if it is part of the object.
    fn visit(&mut self, expr: &Expr, times: f64) -> Option<&'s Schema> {
        self.steps += times;
        match &expr.kind {
            Kind::Global(name) => matches!(&**name, "self" | "oldSelf").then_some(self.schema),
            Kind::Local(index) => self.locals[*index],
            Kind::Select(operand, field, _) => {
                let operand = self.visit(operand, times)?;
                operand.field(field).or_else(|| operand.field(&unescape(field)?))
            }
            Kind::Index(parts, _) => {
                self.visit(&parts[1], times);
                element(self.visit(&parts[0], times)?)
            }
            Kind::Comprehension(inner) => {
                let range = self.visit(&inner.range, times);
                let collection = range.filter(|range| element(range).is_some());
                let bound = collection.map(|range| range.limits.items_max.or(range.limits.properties_max));
                let count = bound.map_or(1.0, |bound| bound.map_or(ITEMS_UNBOUNDED, |bound| bound as f64));
                let outer = self.locals.len();
                if inner.has_two_variables {
                    self.locals.extend([None, range.and_then(element)]);
                } else {
                    self.locals.push(range.and_then(|range| range.items.as_deref()));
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
fn element(schema: &Schema) -> Option<&Schema> {
    match &schema.additional {
        Additional::Schema(values) => Some(values),
        _ => schema.items.as_deref(),
    }
}
