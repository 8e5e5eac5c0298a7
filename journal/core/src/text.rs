//! Changes in words, for the commands and the dashboard. Names and values are users' text, which the caller escapes for its
//! medium. No text here is meant to have a line break.

use crate::documents::{Cause, Change, Consequence, FieldDifference, FieldValue};
use crate::{Action, Author, HIDDEN, ObjectRef};
use serde_json::Value;

/// Characters of a value or of one of its lines that are shown.
const VALUE_CHARS_MAX: usize = 400;
/// Changed lines of one text that are shown.
const CHANGED_LINES_MAX: usize = 60;
/// Pairs of lines that are compared to find those which two texts share.
const LINE_PAIRS_MAX: usize = 1 << 20;

/// `alice deleted the namespace shop, and with it 41 objects`; or with its cause, `system:apiserver deleted the widget shop/a,
/// because alice deleted the customresourcedefinition widgets.example.com`.
pub fn sentence(change: &Change) -> String {
    let mut text = clause(change.author.as_ref(), change.action, &change.object);
    if let Some(cause) = &change.caused_by {
        text += &format!(", because {}", cause_text(cause));
    }

    let is_undo = change.author.as_ref().is_some_and(|author| !author.undo.is_empty());
    let is_alike = |it: &Consequence| is_undo || (change.action == Action::Delete && it.action == Action::Delete);
    let alike: usize = change.consequences.iter().filter(|it| is_alike(it)).map(|it| it.objects).sum();
    let all: usize = change.consequences.iter().map(|it| it.objects).sum();

    let at_least = if change.may_have_more_consequences { "at least " } else { "" };
    if alike > 0 {
        text += &format!(", and with it {at_least}{}", objects(alike));
    } else if all > 0 {
        text += &format!(", which changed {at_least}{}", objects(all));
    }
    text
}

/// `alice deleted the namespace shop`.
pub fn cause_text(cause: &Cause) -> String {
    clause(cause.author.as_ref(), cause.action, &cause.object)
}

fn clause(author: Option<&Author>, action: Action, object: &ObjectRef) -> String {
    format!("{} {} {}", user_text(author), verb(author, action), object_text(object))
}

/// What an author did: as [`past_tense`], or `restored`, `scaled` or `evicted`.
pub fn verb(author: Option<&Author>, action: Action) -> &'static str {
    let is_undo = author.is_some_and(|author| !author.undo.is_empty());
    match action {
        Action::Create | Action::Update if is_undo => "restored",
        Action::Update if author.is_some_and(|author| author.subresource == "scale") => "scaled",
        Action::Delete if author.is_some_and(|author| author.subresource == "eviction") => "evicted",
        _ => past_tense(action),
    }
}

/// `created`, `changed`, `deleted` or `purged the history of`.
pub fn past_tense(action: Action) -> &'static str {
    match action {
        Action::Create => "created",
        Action::Update => "changed",
        Action::Delete => "deleted",
        Action::Purge => "purged the history of",
    }
}

fn objects(count: usize) -> String {
    format!("{count} object{}", if count == 1 { "" } else { "s" })
}

/// `the deployment shop/web`.
pub fn object_text(object: &ObjectRef) -> String {
    format!("the {}", ObjectRef { kind: object.kind.to_lowercase(), ..object.clone() })
}

/// `alice`, `alice (as deployer)` or `an unknown user`.
pub fn user_text(author: Option<&Author>) -> String {
    match author {
        None => "an unknown user".to_owned(),
        Some(author) if author.impersonator.is_empty() => author.user.clone(),
        Some(author) => format!("{} (as {})", author.impersonator, author.user),
    }
}

/// `kubectl/v1.35.0 from 10.0.0.7`. Empty for the API server's own writes.
pub fn client_text(author: &Author) -> String {
    let client = author.user_agent.split(' ').next().unwrap_or_default();
    let from = if author.address.is_empty() { "" } else { "from " };
    format!("{client} {from}{}", author.address).trim().to_owned()
}

/// `changed persistentvolumes: 1; deleted pods: 3, secrets: 2`. Empty if there are none.
pub fn consequences_text(consequences: &[Consequence]) -> String {
    let of_action = |alike: &[Consequence]| {
        let counts: Vec<String> = alike.iter().map(|it| format!("{}: {}", it.resource, it.objects)).collect();
        format!("{} {}", past_tense(alike[0].action), counts.join(", "))
    };
    consequences.chunk_by(|one, next| one.action == next.action).map(of_action).collect::<Vec<_>>().join("; ")
}

/// What a [`Line`] shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineKind {
    /// What was there before.
    Removed,
    /// What is there afterwards.
    Added,
    /// The field to which the next lines belong, or why something is not shown.
    Note,
}

impl LineKind {
    /// The character with which a unified diff begins such a line.
    pub fn sign(self) -> char {
        match self {
            Self::Removed => '-',
            Self::Added => '+',
            Self::Note => ' ',
        }
    }
}

/// One line of a difference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// How it is marked.
    pub kind: LineKind,
    /// `spec.replicas: 3`, without the sign.
    pub text: String,
}

/// The [lines](difference_lines) of a change's differences, and notes on those that it lacks.
pub fn change_lines(change: &Change) -> Vec<Line> {
    let mut lines = difference_lines(&change.differences);
    if change.differences_omitted > 0 {
        lines.push(note(format!("further fields, which are not shown: {}", change.differences_omitted)));
    }
    if let Some(why) = change.unreadable {
        lines.push(note(format!("the values are unknown: {why}")));
    }
    lines
}

/// A line for each field's earlier value, and one for its later. Of a text of several lines, only those that changed.
pub fn difference_lines(differences: &[FieldDifference]) -> Vec<Line> {
    let mut lines = Vec::new();
    for FieldDifference { path, before, after } in differences {
        let changed = match (text_of(before), text_of(after)) {
            (Some(old), Some(new)) if old.contains('\n') || new.contains('\n') => changed_lines(old, new),
            _ => Vec::new(),
        };
        if !changed.is_empty() {
            lines.push(note(format!("{path}:")));
            lines.extend(changed);
            continue;
        }

        for (kind, value) in [(LineKind::Removed, before), (LineKind::Added, after)] {
            if let Some(value) = value_text(value) {
                lines.push(Line { kind, text: format!("{path}: {value}") });
            }
        }
    }
    lines
}

fn note(text: String) -> Line {
    Line { kind: LineKind::Note, text }
}

fn text_of(value: &FieldValue) -> Option<&str> {
    match value {
        FieldValue::Absent => Some(""),
        FieldValue::Value(Value::String(text)) => Some(text),
        _ => None,
    }
}

fn value_text(value: &FieldValue) -> Option<String> {
    match value {
        FieldValue::Absent => None,
        FieldValue::Value(value) => Some(shortened(&value.to_string())),
        FieldValue::Hidden => Some(HIDDEN.to_owned()),
        FieldValue::TooLarge(bytes) => Some(format!("({bytes} bytes, too large to show)")),
    }
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}... ({} more bytes)", &text[..end], text.len() - end),
        None => text.to_owned(),
    }
}

/// The lines that are not in the longest common subsequence of two texts.
fn changed_lines(before: &str, after: &str) -> Vec<Line> {
    let old: Vec<&str> = before.split_terminator('\n').collect();
    let new: Vec<&str> = after.split_terminator('\n').collect();
    let start = old.iter().zip(&new).take_while(|(one, other)| one == other).count();
    let ends = old[start..].iter().rev().zip(new[start..].iter().rev());
    let end = ends.take_while(|(one, other)| one == other).count();
    let (old, new) = (&old[start..old.len() - end], &new[start..new.len() - end]);

    let shared = shared_lengths(old, new);
    let shared_from = |i: usize, j: usize| shared.get(i).map_or(0, |row| row[j]);
    let mut changed = Vec::new();
    let (mut i, mut j) = (0, 0);
    while i < old.len() || j < new.len() {
        if old.get(i) == new.get(j) {
            (i, j) = (i + 1, j + 1);
        } else if j == new.len() || (i < old.len() && shared_from(i + 1, j) >= shared_from(i, j + 1)) {
            changed.push((LineKind::Removed, old[i]));
            i += 1;
        } else {
            changed.push((LineKind::Added, new[j]));
            j += 1;
        }
    }

    let line = |(kind, text): &(LineKind, &str)| Line { kind: *kind, text: format!("  {}", shortened(text)) };
    let mut lines: Vec<Line> = changed.iter().take(CHANGED_LINES_MAX).map(line).collect();
    if changed.len() > CHANGED_LINES_MAX {
        lines.push(note(format!("  further lines, which are not shown: {}", changed.len() - CHANGED_LINES_MAX)));
    }
    lines
}

/// At `[i][j]`, the length of the longest common subsequence of `old[i..]` and `new[j..]`. Empty if the texts are too long.
fn shared_lengths(old: &[&str], new: &[&str]) -> Vec<Vec<u16>> {
    if old.len().saturating_mul(new.len()) > LINE_PAIRS_MAX {
        return Vec::new();
    }

    let mut lengths = vec![vec![0; new.len() + 1]; old.len() + 1];
    for (i, one) in old.iter().enumerate().rev() {
        for (j, other) in new.iter().enumerate().rev() {
            let skipping = u16::max(lengths[i + 1][j], lengths[i][j + 1]);
            lengths[i][j] = if one == other { lengths[i + 1][j + 1] + 1 } else { skipping };
        }
    }
    lengths
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Scope, differences};
    use serde_json::json;

    /// Alice's deletion of the namespace shop, with these fields replaced.
    fn change(fields: Value) -> Change {
        let object = json!({"resource": "namespaces", "kind": "Namespace", "name": "shop"});
        let time = "2026-01-05T14:03:00Z";
        let mut change =
            json!({"id": 7, "time": time, "author": {"user": "alice"}, "action": "delete", "object": object});
        change.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        serde_json::from_value(change).unwrap()
    }

    fn lines(before: Value, after: Value) -> Vec<String> {
        let found = differences(&json!({"a": before}), &json!({"a": after}), Scope::default());
        difference_lines(&found).iter().map(|line| format!("{} {}", line.kind.sign(), line.text)).collect()
    }

    #[test]
    fn a_deletion_counts_what_went_with_it() {
        let deletion = change(json!({"consequences": [
            {"action": "update", "resource": "persistentvolumes", "objects": 1},
            {"action": "delete", "resource": "pods", "objects": 40},
            {"action": "delete", "resource": "secrets", "objects": 1},
        ]}));
        assert_eq!(sentence(&deletion), "alice deleted the namespace shop, and with it 41 objects");
        assert_eq!(
            consequences_text(&deletion.consequences),
            "changed persistentvolumes: 1; deleted pods: 40, secrets: 1"
        );
    }

    #[test]
    fn a_sentence_names_the_cause_the_impersonator_and_an_incomplete_count() {
        let object = json!({"resource": "pods", "kind": "Pod", "namespace": "shop", "name": "a"});
        let caused = change(json!({"author": null, "object": object, "causedBy": change(json!({}))}));
        assert_eq!(
            sentence(&caused),
            "an unknown user deleted the pod shop/a, because alice deleted the namespace shop"
        );

        let edit = change(json!({
            "author": {"user": "deployer", "impersonator": "bob"},
            "action": "update",
            "consequences": [{"action": "create", "resource": "pods", "objects": 1}],
            "mayHaveMoreConsequences": true,
        }));
        assert_eq!(sentence(&edit), "bob (as deployer) changed the namespace shop, which changed at least 1 object");
    }

    #[test]
    fn a_value_is_one_line_and_a_text_shows_the_lines_that_changed() {
        assert_eq!(lines(json!(3), json!("3")), ["- a: 3", "+ a: \"3\""]);
        assert_eq!(
            lines(json!("1\n2\n3\n4\n5\n"), json!("1\nb\n3\n5\n6\n")),
            ["  a:", "-   2", "+   b", "-   4", "+   6"]
        );
        assert_eq!(lines(json!("x\n"), json!("x")), [r#"- a: "x\n""#, r#"+ a: "x""#]);
    }

    #[test]
    fn long_values_and_texts_are_cut() {
        assert!(lines(json!("€".repeat(9000)), json!(""))[0].ends_with("more bytes)"));

        let shown = lines(json!("a\n".repeat(2000)), json!("b\n".repeat(2000)));
        assert_eq!(
            (shown.len(), shown.last().unwrap().trim()),
            (CHANGED_LINES_MAX + 2, "further lines, which are not shown: 3940")
        );
    }
}
