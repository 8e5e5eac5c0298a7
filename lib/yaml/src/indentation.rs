//! Whether a value is worth printing with indentation, which multiplies its lines by their depth.

use serde_json::Value;

/// Levels of indentation in one document, summed over its lines.
const INDENTATIONS_MAX: usize = 4 << 20;

/// Whether `value` stays small as block YAML or indented JSON. If not, compact JSON stands in: it is valid as both.
pub fn is_indentable(value: &Value) -> bool {
    let mut indentations = 0;
    let mut pending = vec![(value, 0)];
    while let Some((value, depth)) = pending.pop() {
        indentations += depth;
        match value {
            Value::Object(map) => pending.extend(map.values().map(|child| (child, depth + 1))),
            Value::Array(items) => pending.extend(items.iter().map(|child| (child, depth + 1))),
            Value::String(text) => indentations += depth * text.matches('\n').count(),
            _ => {}
        }
    }
    indentations <= INDENTATIONS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_both_deep_and_long_is_not_indented() {
        let deep = |inner: Value| (0..100).fold(inner, |inner, _| Value::from(vec![inner]));
        assert!(is_indentable(&deep(0.into())));
        for long in [Value::from(vec![0; 100_000]), Value::from("\n".repeat(100_000))] {
            assert!(is_indentable(&long));
            assert!(!is_indentable(&deep(long)));
        }
    }
}
