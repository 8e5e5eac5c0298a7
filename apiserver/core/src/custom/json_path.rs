//! The JSONPath of printer columns: fields, indexes, wildcards and filters (client-go `util/jsonpath`).

use serde_json::Value;

use super::limits::JSON_PATH_BYTES_MAX;

/// One step from a value to those below it.
#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    Index(i64),
    /// From, to (exclusive), as Python counts.
    Slice(Option<i64>, Option<i64>),
    All,
    Filter(Box<Filter>),
}

#[derive(Clone, Debug, PartialEq)]
struct Filter {
    left: JsonPath,
    /// An operator and what is compared with; `None`: the left side exists.
    test: Option<(Operator, Value)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A parsed path.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct JsonPath(Vec<Step>);

impl JsonPath {
    /// Parses `.status.conditions[?(@.type=="Ready")].status`; `None` if it is invalid or too long.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if text.len() > JSON_PATH_BYTES_MAX {
            return None;
        }

        let mut steps = Vec::new();
        let mut rest = text;
        while !rest.is_empty() {
            if let Some(after) = rest.strip_prefix('.') {
                let (name, after) = field(after);
                match name.as_str() {
                    // `.` alone is the object itself, and `.[0]` an item of it.
                    "" if after.is_empty() || after.starts_with('[') => {}
                    "" => return None,
                    "*" => steps.push(Step::All),
                    _ => steps.push(Step::Field(name)),
                }
                rest = after;
            } else {
                let inside = rest.strip_prefix('[')?;
                let end = closing(inside)?;
                steps.push(bracket(inside[..end].trim())?);
                rest = &inside[end + 1..];
            }
        }
        Some(Self(steps))
    }

    /// The matching values, in order.
    pub(super) fn find<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        let mut found = vec![value];
        for step in &self.0 {
            found = found.into_iter().flat_map(|value| step.below(value)).collect();
        }
        found
    }
}

/// A name up to the next step; a backslash takes the next character as it is.
fn field(text: &str) -> (String, &str) {
    let mut name = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => name.extend(chars.next().map(|(_, escaped)| escaped)),
            '.' | '[' => return (name, &text[at..]),
            c => name.push(c),
        }
    }
    (name, "")
}

/// The offset of the matching `]`; brackets within quotes are skipped.
fn closing(text: &str) -> Option<usize> {
    let mut depth = 0;
    let mut quote = None;
    for (at, c) in text.char_indices() {
        match (c, quote) {
            (c, Some(open)) if c == open => quote = None,
            (_, Some(_)) => {}
            ('\'' | '"', None) => quote = Some(c),
            ('[', None) => depth += 1,
            (']', None) if depth == 0 => return Some(at),
            (']', None) => depth -= 1,
            _ => {}
        }
    }
    None
}

fn bracket(text: &str) -> Option<Step> {
    if text == "*" {
        return Some(Step::All);
    }
    if let Some(condition) = text.strip_prefix("?(").and_then(|text| text.strip_suffix(')')) {
        return filter(condition.trim()).map(|filter| Step::Filter(Box::new(filter)));
    }
    if let Some(name) = unquoted(text) {
        return Some(Step::Field(name.to_owned()));
    }
    if let Some((from, to)) = text.split_once(':') {
        let bound = |text: &str| if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) };
        return Some(Step::Slice(bound(from)?, bound(to)?));
    }
    text.parse().ok().map(Step::Index)
}

fn unquoted(text: &str) -> Option<&str> {
    ['\'', '"'].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote))
}

fn filter(text: &str) -> Option<Filter> {
    let path = |text: &str| JsonPath::parse(text.trim().strip_prefix('@')?);
    let operators = [
        ("==", Operator::Equal),
        ("!=", Operator::NotEqual),
        ("<=", Operator::LessOrEqual),
        (">=", Operator::GreaterOrEqual),
        ("<", Operator::Less),
        (">", Operator::Greater),
    ];

    let Some((left, operator, right)) = operators
        .iter()
        .find_map(|(symbol, operator)| text.split_once(symbol).map(|(left, right)| (left, *operator, right.trim())))
    else {
        return Some(Filter { left: path(text)?, test: None });
    };

    let value = match unquoted(right) {
        Some(text) => Value::from(text),
        None => serde_json::from_str(right).ok()?,
    };
    Some(Filter { left: path(left)?, test: Some((operator, value)) })
}

impl Filter {
    fn passes(&self, value: &Value) -> bool {
        let found = self.left.find(value);
        let Some((operator, wanted)) = &self.test else { return !found.is_empty() };
        let Some(found) = found.first() else { return false };

        let order = match (found, wanted) {
            (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
            (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
            (a, b) => (**a == *b).then_some(std::cmp::Ordering::Equal),
        };

        match operator {
            Operator::Equal => order.is_some_and(|order| order.is_eq()),
            Operator::NotEqual => order.is_none_or(|order| order.is_ne()),
            Operator::Less => order.is_some_and(|order| order.is_lt()),
            Operator::LessOrEqual => order.is_some_and(|order| order.is_le()),
            Operator::Greater => order.is_some_and(|order| order.is_gt()),
            Operator::GreaterOrEqual => order.is_some_and(|order| order.is_ge()),
        }
    }
}

impl Step {
    fn below<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        match (self, value) {
            (Self::Field(name), Value::Object(map)) => map.get(name).into_iter().collect(),
            (Self::Index(index), Value::Array(items)) => items.get(place(*index, items.len())).into_iter().collect(),
            (Self::Slice(from, to), Value::Array(items)) => {
                let bound = |bound: &Option<i64>, otherwise| bound.map_or(otherwise, |at| place(at, items.len()));
                let from = bound(from, 0);
                let to = bound(to, items.len()).min(items.len());
                items.get(from..to).unwrap_or_default().iter().collect()
            }
            (Self::All, Value::Array(items)) => items.iter().collect(),
            (Self::All, Value::Object(map)) => map.values().collect(),
            (Self::Filter(filter), Value::Array(items)) => items.iter().filter(|item| filter.passes(item)).collect(),
            _ => Vec::new(),
        }
    }
}

/// Resolves an index; a negative one counts from the end.
fn place(index: i64, length: usize) -> usize {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    usize::try_from(if index < 0 { index + length } else { index }).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn columns_find_what_they_point_to() {
        let object = json!({"metadata": {"labels": {"a.b/c": "l"}}, "spec": {"ports": [{"port": 80}, {"port": 443}]},
            "status": {"conditions": [{"type": "Synced", "status": "True"}, {"type": "Ready", "status": "False"}]}});
        for (path, expected) in [
            (".status.conditions[?(@.type==\"Ready\")].status", json!(["False"])),
            (".status.conditions[?(@.type=='Ready')].status", json!(["False"])),
            (".status.conditions[?(@.type!='Ready')].status", json!(["True"])),
            (".spec.ports[0].port", json!([80])),
            (".spec.ports[-1].port", json!([443])),
            (".spec.ports[0:1].port", json!([80])),
            (".spec.ports[*].port", json!([80, 443])),
            (".spec.ports[?(@.port > 100)].port", json!([443])),
            (".metadata.labels.a\\.b/c", json!(["l"])),
            (".metadata.labels['a.b/c']", json!(["l"])),
            (".spec.absent.more", json!([])),
            (".spec.ports[?(@.name)]", json!([])),
        ] {
            let parsed = JsonPath::parse(path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!(json!(parsed.find(&object)), expected, "{path}");
        }
        for nonsense in ["spec", ".a..b", ".a[", ".a[x]", ".a[?(b)]"] {
            assert_eq!(JsonPath::parse(nonsense), None, "{nonsense}");
        }
    }
}
