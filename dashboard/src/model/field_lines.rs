//! A changed field as the lines of a diff. Of a long value, such as a file in a ConfigMap, only the changed part is kept.

use serde_json::Value;
use xebec_journal_core::documents::{FieldDifference, FieldValue};

use super::{text::bytes, yaml};

/// Longer lines are cut, in bytes.
const LINE_BYTES_MAX: usize = 400;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    Removed(String),
    Added(String),
    /// The number of removed or added lines that are left out.
    Omitted(usize),
}

/// At most `lines_max` lines of each value.
pub fn lines(field: &FieldDifference, lines_max: usize) -> Vec<Line> {
    let before = text(&field.before);
    let after = text(&field.after);
    let mut before: &[&str] = &before.lines().collect::<Vec<_>>();
    let mut after: &[&str] = &after.lines().collect::<Vec<_>>();

    // Two hidden values read the same, and both are shown.
    if before != after {
        while !before.is_empty() && before.first() == after.first() {
            before = &before[1..];
            after = &after[1..];
        }
        while !before.is_empty() && before.last() == after.last() {
            before = &before[..before.len() - 1];
            after = &after[..after.len() - 1];
        }
    }

    let mut lines = bounded(before, lines_max, Line::Removed);
    lines.extend(bounded(after, lines_max, Line::Added));
    lines
}

fn text(value: &FieldValue) -> String {
    match value {
        FieldValue::Absent => String::new(),
        FieldValue::Value(Value::String(text)) if !text.is_empty() => text.clone(),
        FieldValue::Value(value) => yaml::write(value),
        FieldValue::Hidden => "(hidden)".to_owned(),
        FieldValue::TooLarge(size) => format!("({}, not shown)", bytes(i64::try_from(*size).unwrap_or(i64::MAX))),
    }
}

fn bounded(texts: &[&str], lines_max: usize, line: fn(String) -> Line) -> Vec<Line> {
    let mut lines = Vec::new();
    for text in texts.iter().take(lines_max) {
        let (kept, rest) = text.split_at(text.floor_char_boundary(LINE_BYTES_MAX));
        lines.push(line(format!("{kept}{}", if rest.is_empty() { "" } else { "…" })));
    }
    if texts.len() > lines_max {
        lines.push(Line::Omitted(texts.len() - lines_max));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::{Line::*, *};

    fn lines_of(before: FieldValue, after: FieldValue) -> Vec<Line> {
        lines(&FieldDifference { path: Default::default(), before, after }, 2)
    }

    fn value(text: &str) -> FieldValue {
        FieldValue::Value(text.into())
    }

    #[test]
    fn of_a_file_only_the_changed_part_is_shown() {
        assert_eq!(lines_of(value("a\nb\nc"), value("a\nB\nc")), [Removed("b".into()), Added("B".into())]);
        assert_eq!(lines_of(value("a\na"), value("a")), [Removed("a".into())]);
    }

    #[test]
    fn a_hidden_value_that_changed_has_both_lines() {
        let expected = [Removed("(hidden)".into()), Added("(hidden)".into())];
        assert_eq!(lines_of(FieldValue::Hidden, FieldValue::Hidden), expected);
    }

    #[test]
    fn lines_are_bounded_in_number_and_length() {
        let text = format!("{}\nb\nc\nd", "€".repeat(1000));
        let expected = [Added(format!("{}…", "€".repeat(133))), Added("b".into()), Omitted(2)];
        assert_eq!(lines_of(FieldValue::Absent, value(&text)), expected);
    }
}
