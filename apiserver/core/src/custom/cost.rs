//! Estimates the worst-case cost of a rule from its schema, to reject a hopeless rule with its CRD.

use xebec_cel::Program;
use xebec_cel::limits::ITEMS_UNBOUNDED;

use super::schema::Schema;

/// Steps of one rule on one object: a hundred times upstream's limit, which has a finer estimate.
const STEPS_MAX: f64 = 1e9;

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
    rule.estimate_steps(schema) * cardinality.0.unwrap_or(ITEMS_UNBOUNDED) > STEPS_MAX
}
