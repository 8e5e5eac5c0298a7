//! The JSONPath of printer columns (client-go `util/jsonpath`): fields, indexes, slices, wildcards, recursive descent,
//! unions and filters.
//!
//! Where upstream's evaluation fails and leaves the cell empty, as for an index beyond a list's end, only that value is skipped.

use std::cmp::Ordering;

use serde_json::Value;

use super::limits::JSON_PATH_BYTES_MAX;

/// Values that the evaluation of one path may visit. Unions and recursive descents multiply them with each step.
const VISITS_MAX: usize = 100_000;

/// One step from a value to those below it.
#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    Index(i64),
    /// As Python counts; `to` is exclusive, and `stride` positive.
    Slice {
        from: Option<i64>,
        to: Option<i64>,
        stride: usize,
    },
    All,
    /// `..`: the value, and all objects and lists below it.
    Descendants,
    /// What each alternative finds, one after the other.
    Union(Vec<JsonPath>),
    Filter(Box<Filter>),
    /// A constant, as on one side of a comparison.
    Literal(Value),
}

#[derive(Clone, Debug, PartialEq)]
struct Filter {
    left: JsonPath,
    /// An operator and its right side; `None`: the left side exists.
    test: Option<(Operator, JsonPath)>,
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
        loop {
            // `@` and `$` both stand for the current value. Upstream puts the path in braces, so `}` ends it.
            rest = rest.trim_start_matches([' ', '@', '$']);
            if rest.is_empty() || rest.starts_with('}') {
                return Some(Self(steps));
            }

            let (step, after) = next_step(rest)?;
            steps.extend(step);
            rest = after;
        }
    }

    /// The matching values, in order; none if they take more than [`VISITS_MAX`] visits to find.
    pub(super) fn find<'a>(&'a self, value: &'a Value) -> Vec<&'a Value> {
        self.follow(vec![value], &mut Visits(VISITS_MAX)).unwrap_or_default()
    }

    fn follow<'a>(&'a self, mut found: Vec<&'a Value>, visits: &mut Visits) -> Option<Vec<&'a Value>> {
        for step in &self.0 {
            visits.spend(found.len())?;
            found = step.follow(&found, visits)?;
        }
        Some(found)
    }
}

/// The step at the start of `text`, if that changes the current value, and the text behind it.
fn next_step(text: &str) -> Option<(Option<Step>, &str)> {
    if let Some(after) = text.strip_prefix("..") {
        // The second dot also begins the name that follows.
        let rest = if after.starts_with('.') { after } else { &text[1..] };
        return Some((Some(Step::Descendants), rest));
    }

    if let Some(after) = text.strip_prefix('.') {
        let (name, rest) = unescaped_until(after, &['.', '[', ' ', '}']);
        let step = match name.as_str() {
            // `.` alone is the object itself, and `.[0]` an item of it.
            "" => None,
            "*" => Some(Step::All),
            _ => Some(Step::Field(name)),
        };
        return Some((step, rest));
    }

    if let Some(inside) = text.strip_prefix('[') {
        let end = find_unnested(inside, &[']'])?;
        return Some((Some(bracket(inside[..end].trim())?), &inside[end + 1..]));
    }

    let (value, rest) = literal(text)?;
    Some((Some(Step::Literal(value)), rest))
}

/// The text up to one of `ends`, and the rest. A backslash takes the next character as it is.
fn unescaped_until<'a>(text: &'a str, ends: &[char]) -> (String, &'a str) {
    let mut name = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => name.extend(chars.next().map(|(_, escaped)| escaped)),
            c if ends.contains(&c) => return (name, &text[at..]),
            c => name.push(c),
        }
    }
    (name, "")
}

/// The offset of the first of `wanted` that is neither escaped, nor within quotes or brackets.
fn find_unnested(text: &str, wanted: &[char]) -> Option<usize> {
    let mut depth = 0;
    let mut quote = None;
    let mut is_escaped = false;
    for (at, c) in text.char_indices() {
        match (c, quote) {
            _ if is_escaped => is_escaped = false,
            ('\\', _) => is_escaped = true,
            (c, Some(open)) if c == open => quote = None,
            (_, Some(_)) => {}
            (c, None) if depth == 0 && wanted.contains(&c) => return Some(at),
            ('\'' | '"', None) => quote = Some(c),
            ('[', None) => depth += 1,
            (']', None) => depth -= 1,
            _ => {}
        }
    }
    None
}

/// The quoted string, number or boolean at the start of `text`, and the rest.
fn literal(text: &str) -> Option<(Value, &str)> {
    if let Some(quote) = text.chars().next().filter(|first| matches!(first, '\'' | '"')) {
        let (string, rest) = unescaped_until(&text[1..], &[quote]);
        return Some((Value::from(string), rest.strip_prefix(quote)?));
    }

    let (word, rest) = unescaped_until(text, &[' ', '}']);
    Some((serde_json::from_str(word.trim_start_matches('+')).ok()?, rest))
}

/// What stands between `[` and `]`.
fn bracket(text: &str) -> Option<Step> {
    if let Some(condition) = text.strip_prefix("?(").and_then(|text| text.strip_suffix(')')) {
        return filter(condition).map(|filter| Step::Filter(Box::new(filter)));
    }

    let mut alternatives = Vec::new();
    let mut rest = text;
    while let Some(comma) = find_unnested(rest, &[',']) {
        alternatives.push(JsonPath(vec![selector(rest[..comma].trim())?]));
        rest = &rest[comma + 1..];
    }

    let last = selector(rest.trim())?;
    if alternatives.is_empty() {
        return Some(last);
    }
    alternatives.push(JsonPath(vec![last]));
    Some(Step::Union(alternatives))
}

/// A wildcard, a quoted key, a slice or an index.
fn selector(text: &str) -> Option<Step> {
    if text == "*" {
        return Some(Step::All);
    }
    if let Some(quoted) = ['\'', '"'].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote)) {
        return Some(key(quoted));
    }

    let bound = |text: &str| if text.is_empty() { Some(None) } else { text.parse::<i64>().ok().map(Some) };
    let parts: Vec<&str> = text.split(':').collect();
    match parts[..] {
        [index] => Some(Step::Index(bound(index)?.unwrap_or(0))),
        [from, to] | [from, to, ""] => Some(Step::Slice { from: bound(from)?, to: bound(to)?, stride: 1 }),
        [from, to, stride] => {
            let stride = stride.parse::<usize>().ok().filter(|stride| *stride > 0)?;
            Some(Step::Slice { from: bound(from)?, to: bound(to)?, stride })
        }
        _ => None,
    }
}

/// Upstream reads `['a.b']` as `.a.b`, and `['a\.b']` as one key. Here the first also finds the key that its author meant.
fn key(quoted: &str) -> Step {
    let whole = Step::Field(unescaped_until(quoted, &[]).0);
    match JsonPath::parse(&format!(".{quoted}")) {
        Some(path) if path.0.len() > 1 || path.0 == [Step::All] => Step::Union(vec![path, JsonPath(vec![whole])]),
        _ => whole,
    }
}

fn filter(text: &str) -> Option<Filter> {
    let Some(at) = find_unnested(text, &['=', '!', '<', '>']) else {
        return Some(Filter { left: JsonPath::parse(text)?, test: None });
    };

    let operators = [
        ("==", Operator::Equal),
        ("!=", Operator::NotEqual),
        ("<=", Operator::LessOrEqual),
        (">=", Operator::GreaterOrEqual),
        ("<", Operator::Less),
        (">", Operator::Greater),
    ];
    let (left, rest) = text.split_at(at);
    let (operator, right) =
        operators.iter().find_map(|(symbol, operator)| Some((*operator, rest.strip_prefix(*symbol)?)))?;
    Some(Filter { left: JsonPath::parse(left)?, test: Some((operator, JsonPath::parse(right)?)) })
}

/// What is left of [`VISITS_MAX`].
struct Visits(usize);

impl Visits {
    fn spend(&mut self, count: usize) -> Option<()> {
        self.0 = self.0.checked_sub(count)?;
        Some(())
    }
}

impl Filter {
    fn passes(&self, item: &Value, visits: &mut Visits) -> Option<bool> {
        let left = self.left.follow(vec![item], visits)?;
        let Some((operator, right)) = &self.test else { return Some(!left.is_empty()) };
        let right = right.follow(vec![item], visits)?;
        let (Some(&left), Some(&right)) = (left.first(), right.first()) else { return Some(false) };

        let order = match (left, right) {
            (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
            (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
            (Value::Bool(a), Value::Bool(b)) => Some(a.cmp(b)),
            (Value::Null, Value::Null) => Some(Ordering::Equal),
            _ => None,
        };

        Some(match operator {
            Operator::Equal => order.is_some_and(Ordering::is_eq),
            Operator::NotEqual => order.is_none_or(Ordering::is_ne),
            Operator::Less => order.is_some_and(Ordering::is_lt),
            Operator::LessOrEqual => order.is_some_and(Ordering::is_le),
            Operator::Greater => order.is_some_and(Ordering::is_gt),
            Operator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        })
    }
}

impl Step {
    /// What the step finds from each of `values`; `None` if the visits run out.
    fn follow<'a>(&'a self, values: &[&'a Value], visits: &mut Visits) -> Option<Vec<&'a Value>> {
        let mut found = Vec::new();
        match self {
            Self::Union(alternatives) => {
                for alternative in alternatives {
                    found.extend(alternative.follow(values.to_vec(), visits)?);
                }
            }
            Self::Filter(filter) => {
                for item in values.iter().copied().filter_map(Value::as_array).flatten() {
                    visits.spend(1)?;
                    if filter.passes(item, visits)? {
                        found.push(item);
                    }
                }
            }
            Self::Descendants => {
                let mut pending: Vec<&Value> = values.iter().rev().copied().collect();
                while let Some(value) = pending.pop() {
                    let below = children(value);
                    visits.spend(below.len())?;
                    if !below.is_empty() {
                        found.push(value);
                    }
                    pending.extend(below.into_iter().rev());
                }
            }
            _ => {
                for &value in values {
                    let below = self.below(value);
                    visits.spend(below.len())?;
                    found.extend(below);
                }
            }
        }
        Some(found)
    }

    fn below<'a>(&'a self, value: &'a Value) -> Vec<&'a Value> {
        match (self, value) {
            (Self::Field(name), Value::Object(map)) => map.get(name).into_iter().collect(),
            (Self::Index(index), Value::Array(items)) => items.get(place(*index, items.len())).into_iter().collect(),
            (Self::Slice { from, to, stride }, Value::Array(items)) => {
                let from = from.map_or(0, |at| place(at, items.len()));
                let to = to.map_or(items.len(), |at| place(at, items.len())).min(items.len());
                items.get(from..to).unwrap_or_default().iter().step_by(*stride).collect()
            }
            (Self::All, _) => children(value),
            (Self::Literal(literal), _) => vec![literal],
            _ => Vec::new(),
        }
    }
}

fn children(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().collect(),
        Value::Object(map) => map.values().collect(),
        _ => Vec::new(),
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
        for nonsense in ["spec", ".a[", ".a[x]", ".a[?(b)]", ".a[::0]", ".a[?(@.b=1)]", ".a 'b"] {
            assert_eq!(JsonPath::parse(nonsense), None, "{nonsense}");
        }
    }

    #[test]
    fn escaped_keys_descents_unions_and_strides_are_understood() {
        let object = json!({"metadata": {"labels": {"app.kubernetes.io/name": "shop"}},
            "status": {"conditions": [{"reason": "a==b", "has": 1, "wants": 2}, {"reason": "Fine", "has": 2, "wants": 2, "on": true},
                {"reason": "it's"}]}});
        for (path, expected) in [
            (r".metadata.labels['app\.kubernetes\.io/name']", json!(["shop"])),
            (".status['conditions[1].reason']", json!(["Fine"])),
            ("..reason", json!(["a==b", "Fine", "it's"])),
            (".status..[1].reason", json!(["Fine"])),
            (".status.conditions[2, 0].reason", json!(["it's", "a==b"])),
            (".status.conditions[0]['absent','wants','has']", json!([2, 1])),
            (".status.conditions[::2].reason", json!(["a==b", "it's"])),
            (".status.conditions[-1:].reason", json!(["it's"])),
            (".status.conditions[?(@.has == @.wants)].reason", json!(["Fine"])),
            (".status.conditions[?(@.on==true)].reason", json!(["Fine"])),
            (".status.conditions[?(@.reason != 'a==b')].has", json!([2])),
            (r".status.conditions[?(@.reason=='it\'s')].reason", json!(["it's"])),
            (".status.conditions[0].has}/{.status.conditions[0].wants", json!([1])),
            (".status.conditions[0].has ", json!([1])),
        ] {
            let parsed = JsonPath::parse(path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!(json!(parsed.find(&object)), expected, "{path}");
        }
    }

    #[test]
    fn a_path_that_multiplies_its_values_finds_nothing() {
        let nested = (0..40).fold(json!(1), |inner, _| json!([inner]));
        let count = |steps: usize| JsonPath::parse(&"[0,0]".repeat(steps)).unwrap().find(&nested).len();

        assert_eq!([count(3), count(40)], [8, 0]);
    }
}
