//! The worst-case cost of an expression, in the units of cel-go's `checker/cost.go` and Kubernetes' `library/cost.go`.
//!
//! An expression that passes here must also pass on other clusters, and the reverse matters more: nothing that they take may be
//! refused. So a size that is unknown here counts as small. What bounds an evaluation is its [`Budget`](crate::Budget).

use super::ast::{Call, Comprehension, Expr, Form, Kind, Literal, Selection};
use super::limits::ITEMS_UNBOUNDED;
use super::{Program, Schema, unescape};

const LIST_COST: f64 = 10.0;
const MAP_COST: f64 = 30.0;
/// The cost of a byte of a regular expression, for each unit of the text that it searches.
const PATTERN_BYTE_COST: f64 = 0.25;
/// The length that upstream assumes for the pattern of a named format.
const FORMAT_PATTERN_BYTES: f64 = 128.0;

impl Program {
    /// The cost of one evaluation in which each variable has this schema.
    pub fn estimate_steps(&self, schema: &dyn Schema) -> f64 {
        Estimator { schema, locals: Vec::new() }.visit(&self.root).cost
    }
}

/// What is known of an expression's value.
#[derive(Clone, Copy, Default)]
struct Shape<'s> {
    /// The schema of the value, if it is a part of the object.
    schema: Option<&'s dyn Schema>,
    /// The most bytes of a string, or items of a list or map.
    size: f64,
    is_text: bool,
    is_collection: bool,
}

impl<'s> Shape<'s> {
    const SCALAR: Self = Self { schema: None, size: 1.0, is_text: false, is_collection: false };

    fn of(schema: Option<&'s dyn Schema>) -> Self {
        let Some(known) = schema else { return Self::SCALAR };
        let is_collection = element(known).is_some();
        let unbounded = if is_collection { ITEMS_UNBOUNDED } else { 1.0 };
        let size = known.length_max().map_or(unbounded, |bound| bound as f64);
        let is_text = known.type_name() == "string" && !matches!(known.format(), "date" | "date-time" | "duration");
        Self { schema, size, is_text, is_collection }
    }

    fn text(size: f64) -> Self {
        Self { size, is_text: true, ..Self::default() }
    }

    fn collection(size: f64) -> Self {
        Self { size, is_collection: true, ..Self::default() }
    }

    fn element(self) -> Self {
        Self::of(self.schema.and_then(element))
    }

    fn costing(self, cost: f64) -> Estimate<'s> {
        Estimate { cost, shape: self }
    }
}

#[derive(Clone, Copy)]
struct Estimate<'s> {
    cost: f64,
    shape: Shape<'s>,
}

struct Estimator<'s> {
    schema: &'s dyn Schema,
    locals: Vec<Shape<'s>>,
}

impl<'s> Estimator<'s> {
    fn visit(&mut self, expr: &Expr) -> Estimate<'s> {
        match &expr.kind {
            Kind::Literal(Literal::String(text)) => Shape::text(text.chars().count() as f64).costing(0.0),
            Kind::Literal(Literal::Bytes(bytes)) => Shape::text(bytes.len() as f64).costing(0.0),
            Kind::Literal(_) => Shape::SCALAR.costing(0.0),
            Kind::Global(_) => Shape::of(Some(self.schema)).costing(1.0),
            Kind::Local(index) => self.locals[*index].costing(1.0),
            Kind::Select(operand, _, Selection::Presence) => Shape::SCALAR.costing(self.visit(operand).cost),
            Kind::Select(operand, field, _) => {
                let operand = self.visit(operand);
                let schema = operand.shape.schema;
                Shape::of(schema.and_then(|schema| schema.field(field).or_else(|| schema.field(&unescape(field)?))))
                    .costing(operand.cost + 1.0)
            }
            Kind::Index(parts, _) => {
                let operand = self.visit(&parts[0]);
                operand.shape.element().costing(operand.cost + self.visit(&parts[1]).cost + 1.0)
            }
            Kind::Conditional(parts) => {
                let [condition, yes, no] = parts.each_ref().map(|part| self.visit(part));
                let larger = if yes.shape.size >= no.shape.size { yes } else { no };
                larger.shape.costing(condition.cost + yes.cost.max(no.cost))
            }
            Kind::Bind(parts) => {
                let value = self.visit(&parts[0]);
                self.locals.push(value.shape);
                let body = self.visit(&parts[1]);
                self.locals.pop();
                body.shape.costing(LIST_COST + value.cost + body.cost)
            }
            Kind::Call(call) => self.visit_call(call),
            Kind::Comprehension(inner) => self.visit_comprehension(inner),
            Kind::Logical(..) => Shape::SCALAR.costing(self.cost_of_children(expr)),
            Kind::List(items) => Shape::collection(items.len() as f64).costing(LIST_COST + self.cost_of_children(expr)),
            Kind::Map(_, entries) => {
                Shape::collection(entries.len() as f64).costing(MAP_COST + self.cost_of_children(expr))
            }
        }
    }

    fn cost_of_children(&mut self, expr: &Expr) -> f64 {
        expr.children().into_iter().map(|child| self.visit(child).cost).sum()
    }

    fn visit_call(&mut self, call: &Call) -> Estimate<'s> {
        let arguments: Vec<_> = call.args.iter().map(|argument| self.visit(argument)).collect();
        let shape = |index: usize| arguments.get(index).map_or(Shape::SCALAR, |argument| argument.shape);

        let own = function(&call.name, shape(0), shape(1));
        own.shape.costing(own.cost + arguments.iter().map(|argument| argument.cost).sum::<f64>())
    }

    fn visit_comprehension(&mut self, inner: &Comprehension) -> Estimate<'s> {
        let range = self.visit(&inner.range);
        let count = if range.shape.is_collection { range.shape.size } else { 1.0 };

        // Upstream takes a map's keys for empty.
        let is_map = range.shape.schema.is_some_and(|schema| schema.values().is_some());
        let key = if is_map { Shape::text(0.0) } else { Shape::SCALAR };
        let outer = self.locals.len();
        if is_map || inner.has_two_variables {
            self.locals.push(key);
        }
        if !is_map || inner.has_two_variables {
            self.locals.push(range.shape.element());
        }
        let step: f64 = inner.filter.iter().chain([&inner.body]).map(|part| self.visit(part).cost).sum();
        self.locals.truncate(outer);

        // What the macro's expansion adds: once, and for each item.
        let (once, each, shape) = match inner.form {
            Form::All => (1.0, 3.0, Shape::SCALAR),
            Form::Exists => (1.0, 4.0, Shape::SCALAR),
            Form::ExistsOne => (2.0, 2.0, Shape::SCALAR),
            Form::Filter => (LIST_COST + 1.0, LIST_COST + 3.0, Shape::collection(count)),
            Form::Map => (LIST_COST + 1.0, LIST_COST + 2.0, Shape::collection(count)),
            Form::TransformMap | Form::SortBy => (1.0, 2.0, Shape::collection(count)),
            Form::TransformMapEntry => (1.0, 2.0, Shape::SCALAR),
            Form::OptMap | Form::OptFlatMap => return Shape::SCALAR.costing(range.cost + step),
        };
        shape.costing(range.cost + once + count * (each + step))
    }
}

/// A function's own cost and its result, from its receiver or first argument and the next one.
fn function<'s>(name: &str, first: Shape<'s>, second: Shape<'s>) -> Estimate<'s> {
    let scalar = |cost| Shape::SCALAR.costing(cost);
    let search = traversal(first.size + 1.0) * (second.size * PATTERN_BYTE_COST).ceil();

    match name {
        "_==_" | "_!=_" => scalar(traversal(first.size.min(second.size))),
        "_<_" | "_<=_" | "_>_" | "_>=_" if first.is_text => scalar(traversal(first.size.min(second.size))),
        "_+_" if first.is_text || second.is_text => {
            Shape::text(first.size + second.size).costing(traversal(first.size + second.size))
        }
        "_+_" if first.is_collection || second.is_collection => {
            Shape::collection(first.size + second.size).costing(1.0)
        }
        "@in" if second.is_collection && second.schema.is_none_or(|list| list.items().is_some()) => scalar(second.size),
        "startsWith" | "endsWith" => scalar(traversal(second.size)),
        "contains" if first.is_text => scalar(traversal(first.size) * traversal(second.size)),
        "matches" => scalar(search),
        "find" => Shape::text(first.size).costing(search),
        "findAll" => Shape::collection(first.size).costing(search),
        "lowerAscii" | "upperAscii" | "substring" | "trim" => Shape::text(first.size).costing(traversal(first.size)),
        "replace" => Shape::text(first.size).costing(traversal(2.0 * first.size)),
        "split" => Shape::collection(1.0).costing(traversal(2.0 * first.size)),
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" | "includes" if first.is_collection => {
            let item = first.element();
            scalar(first.size * (1.0 + if item.is_text { traversal(item.size) } else { 0.0 }))
        }
        "indexOf" | "lastIndexOf" | "url" | "ip" | "isIP" | "cidr" | "isCIDR" | "quantity" | "isQuantity"
        | "semver" | "isSemver" => scalar(traversal(first.size)),
        "validate" => scalar(traversal(second.size) * FORMAT_PATTERN_BYTES * PATTERN_BYTE_COST),
        "sets.contains" | "sets.intersects" => scalar(1.0 + first.size * second.size),
        "sets.equivalent" => scalar(1.0 + 2.0 * first.size * second.size),
        _ => scalar(1.0),
    }
}

/// The cost of reading so many bytes.
fn traversal(bytes: f64) -> f64 {
    (bytes * 0.1).ceil()
}

/// The schema of a list's items or a map's values.
fn element(schema: &dyn Schema) -> Option<&dyn Schema> {
    schema.values().or_else(|| schema.items())
}
