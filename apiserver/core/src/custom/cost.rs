//! Rejects a CRD for the worst-case cost of its rules, with upstream's verdict, so that a CRD that was tested here installs on
//! other clusters (apiextensions-apiserver `validation.go`, apiserver `pkg/cel/common/schemas.go`).

use xebec_api::field::{Error, Path};

use super::schema::{Additional, Schema};

/// Of one expression, on all of its values in one object.
const EXPRESSION_COST_MAX: f64 = 1e7;
/// Of all expressions of one version.
const SCHEMA_COST_MAX: f64 = 1e8;
/// The expressions that are named when the total is too high.
const CONTRIBUTORS_MAX: usize = 4;
/// What bounds a value that declares no bound.
const REQUEST_BYTES_MAX: u64 = 3 * 1024 * 1024;
const CHARACTER_BYTES_MAX: u64 = 4;

/// How many values of a schema node one object may hold; `None` if only the size of a request bounds it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cardinality(Option<f64>);

impl Cardinality {
    pub(crate) const ONE: Self = Self(Some(1.0));

    /// The cardinality of the items of a list, or the values of a map, that has at most `count_max`.
    pub(crate) fn each(self, count_max: Option<u64>) -> Self {
        Self(self.0.zip(count_max).map(|(outer, count_max)| outer * count_max as f64))
    }

    pub(super) fn of(self, schema: &Schema) -> f64 {
        self.0.unwrap_or_else(|| (REQUEST_BYTES_MAX / (schema.json_bytes_min() + 1)) as f64)
    }
}

impl Schema {
    /// The most items, entries or bytes of a value; `None` for a number or a boolean.
    pub(super) fn size_max(&self) -> Option<u64> {
        let limits = &self.limits;
        // Without the brackets or the quotes.
        let room = REQUEST_BYTES_MAX - 2;

        Some(match (self.type_name.as_str(), self.format(), &self.additional) {
            ("array", ..) => {
                let item = self.items.as_ref().map_or(1, |items| items.json_bytes_min());
                limits.items_max.unwrap_or(room / (item + 1))
            }
            ("object", _, Additional::Schema(values)) => {
                limits.properties_max.unwrap_or_else(|| room / (values.json_bytes_min() + 6))
            }
            ("object", ..) => 0,
            ("string", "byte", _) => limits.length_max.unwrap_or(room),
            ("string", "date", _) => 12,
            ("string", "date-time" | "duration", _) => 32,
            (name, ..) if name == "string" || self.int_or_string => {
                let longest = limits.values.iter().map(|value| value.as_str().map_or(0, str::len) as u64).max();
                let declared = limits.length_max.map(|length| length.saturating_mul(CHARACTER_BYTES_MAX));
                declared.or(longest).unwrap_or(room)
            }
            _ => return None,
        })
    }

    /// The length of the shortest valid value as JSON.
    fn json_bytes_min(&self) -> u64 {
        match (self.type_name.as_str(), self.format()) {
            ("boolean", _) => 4,
            ("string", "duration") => 3,
            ("string", "date") => 12,
            ("string", "date-time") => 21,
            ("string" | "array", _) => 2,
            ("object", _) => {
                let required = self.limits.required.iter().filter_map(|name| self.properties.get_key_value(name));
                let sent = required.filter(|(_, property)| property.default.is_none());
                2 + sent.map(|(name, property)| name.len() as u64 + property.json_bytes_min() + 4).sum::<u64>()
            }
            _ => 1,
        }
    }
}

/// The estimates of one version's expressions.
#[derive(Default)]
pub(crate) struct Costs(Vec<(Path, &'static str, f64)>);

impl Costs {
    /// `key` is `rule` or `messageExpression`, of the rule at `path`.
    pub(crate) fn record(&mut self, path: &Path, key: &'static str, cost: f64) {
        self.0.push((path.child(key), key, cost));
    }

    pub(crate) fn into_errors(mut self, schema_path: &Path) -> Vec<Error> {
        let mut errors = Vec::new();
        for (path, key, cost) in self.0.iter().filter(|(.., cost)| *cost > EXPRESSION_COST_MAX) {
            errors.push(Error::forbidden(path, exceeds(&format!("estimated {key} cost"), cost / EXPRESSION_COST_MAX)));
        }

        let total: f64 = self.0.iter().map(|(.., cost)| cost).sum();
        if total <= SCHEMA_COST_MAX {
            return errors;
        }

        self.0.sort_by(|a, b| b.2.total_cmp(&a.2));
        let noticeable = self.0.iter().filter(|(.., cost)| *cost >= SCHEMA_COST_MAX / 100.0);
        for (path, ..) in noticeable.take(CONTRIBUTORS_MAX) {
            let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errors.push(Error::forbidden(path, why));
        }
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        errors.push(Error::forbidden(schema_path, exceeds(what, total / SCHEMA_COST_MAX)));
        errors
    }
}

fn exceeds(what: &str, factor: f64) -> String {
    let factor = match factor {
        ..1.5 => format!("{factor:.6}x"),
        ..=100.0 => format!("{factor:.1}x"),
        _ => "more than 100x".to_owned(),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(costs: &[f64]) -> Vec<String> {
        let mut recorded = Costs::default();
        for (index, cost) in costs.iter().enumerate() {
            recorded.record(&Path::new("rules").index(index), "rule", *cost);
        }
        recorded.into_errors(&Path::new("schema")).iter().map(|error| error.field.as_str().to_owned()).collect()
    }

    #[test]
    fn each_expression_and_their_total_have_a_budget() {
        assert_eq!(fields(&[1e7; 10]), [""; 0]);
        assert_eq!(fields(&[1e7, 1.1e7]), ["rules[1].rule"]);
        assert_eq!(fields(&[1e7; 11]), ["rules[0].rule", "rules[1].rule", "rules[2].rule", "rules[3].rule", "schema"]);
    }
}
