//! Replaces the values that a server chooses by names that are the same on both sides.
//!
//! A value is named by when it first appeared. So two responses are equal only if the same writes kept or changed a
//! resourceVersion, a UID, a ClusterIP or a node port.

use std::collections::HashMap;

use serde_json::Value;
use xebec_api::meta;

use crate::parity::response::TOKEN_VOLUME;

/// Every time in a template is earlier, and every time that a server sets is later.
const RECENT: &str = "2021";
const UID_BYTES: usize = 36;
/// The default range of node ports, and those above it that upstream makes up in a dry run. No template has such a number.
const NODE_PORTS: std::ops::RangeInclusive<u64> = 30_000..=32_799;
/// The start of every ClusterIP.
const SERVICE_RANGE: &str = "10.96.";

#[derive(Clone, Default)]
pub struct Aliases {
    /// By the kind of value, and the value.
    numbers: HashMap<&'static str, HashMap<String, usize>>,
    revision_max: u64,
}

impl Aliases {
    /// Rewrites a response or an event.
    pub fn rewrite(&mut self, value: &mut Value) {
        let kind = meta::kind(value);
        if kind == "CustomResourceDefinition" {
            // Upstream writes a CRD's status in several steps.
            meta::remove(value, &["metadata", "resourceVersion"]);
        } else if kind == "Table" || kind.ends_with("List") {
            // Other sequences advance the store's revision.
            meta::remove(value, &["metadata", "resourceVersion"]);
            mask_ages(value);
        }
        // In a custom resource, upstream stores the null that an apply leaves of these until the next write.
        for field in ["annotations", "finalizers", "labels", "ownerReferences"] {
            if value["metadata"].get(field).is_some_and(Value::is_null) {
                meta::remove(value, &["metadata", field]);
            }
        }
        // Upstream hides it in some responses only.
        if value.get("type").is_some_and(|kind| kind == "ExternalName") {
            meta::remove(value, &["internalTrafficPolicy"]);
        }
        // An autoscaler gets it with any round trip through v1, of which the servers make different numbers.
        if value.get("averageValue").is_some_and(|amount| amount == "0") {
            meta::remove(value, &["averageValue"]);
        }
        // These are comments of Go types, which change with each release.
        for column in value.get_mut("columnDefinitions").and_then(Value::as_array_mut).into_iter().flatten() {
            meta::remove(column, &["description"]);
        }

        match value {
            Value::Object(fields) => {
                for (key, field) in fields {
                    self.rewrite_field(key, field);
                }
            }
            Value::Array(items) => items.iter_mut().for_each(|item| self.rewrite(item)),
            Value::String(text) => *text = self.rewrite_text(text),
            Value::Number(number) if number.as_u64().is_some_and(|port| NODE_PORTS.contains(&port)) => {
                *value = self.alias("port", &number.to_string()).into();
            }
            _ => {}
        }
    }

    fn rewrite_field(&mut self, key: &str, field: &mut Value) {
        match (key, &mut *field) {
            ("resourceVersion", Value::String(text)) => *text = self.revision(text),
            ("managedFields", Value::Array(entries)) => {
                // Their order depends on the second in which each was written.
                let keys = ["operation", "manager", "apiVersion", "subresource"];
                entries.sort_by_cached_key(|entry| keys.map(|key| meta::str_at(entry, &[key]).to_owned()));
                for time in entries.iter_mut().filter_map(|entry| entry.get_mut("time")) {
                    self.rewrite(time);
                }
            }
            _ => self.rewrite(field),
        }
    }

    /// A new resourceVersion must be above all earlier ones.
    fn revision(&mut self, text: &str) -> String {
        let Ok(revision) = text.parse::<u64>() else { return text.to_owned() };
        let is_known = self.numbers.get("revision").is_some_and(|known| known.contains_key(text));
        let remark = match (is_known, revision > self.revision_max) {
            (true, _) => "known",
            (false, true) => "new",
            (false, false) => "out-of-order",
        };

        self.revision_max = self.revision_max.max(revision);
        format!("{remark} {}", self.alias("revision", text))
    }

    fn rewrite_text(&mut self, text: &str) -> String {
        let is_separator = |c: char| !(c.is_ascii_alphanumeric() || "-.".contains(c));
        if text.ends_with('Z') && text > RECENT && text.parse::<jiff::Timestamp>().is_ok() {
            return "now".into();
        }

        let mut rewritten = String::with_capacity(text.len());
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            if word.len() == UID_BYTES && word.matches('-').count() == 4 {
                rewritten += &self.alias("uid", word);
            } else if word.starts_with(TOKEN_VOLUME) {
                rewritten += TOKEN_VOLUME;
            } else if word.starts_with(SERVICE_RANGE) {
                rewritten += &self.alias("ip", word);
            } else if word.parse().is_ok_and(|port| NODE_PORTS.contains(&port)) {
                rewritten += "port";
            } else {
                rewritten += word;
            }
            rewritten += &piece[word.len()..];
        }
        rewritten
    }

    fn alias(&mut self, kind: &'static str, value: &str) -> String {
        let known = self.numbers.entry(kind).or_default();
        let next = known.len();
        format!("{kind}-{}", known.entry(value.to_owned()).or_insert(next))
    }
}

/// Replaces the cells of a table that tell how many seconds or minutes ago something happened.
fn mask_ages(table: &mut Value) {
    let is_age =
        |text: &str| text.ends_with(['s', 'm']) && text.chars().all(|c| c.is_ascii_digit() || "sm".contains(c));
    for row in table.get_mut("rows").and_then(Value::as_array_mut).into_iter().flatten() {
        for cell in row.get_mut("cells").and_then(Value::as_array_mut).into_iter().flatten() {
            if cell.as_str().is_some_and(is_age) {
                *cell = "age".into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn revisions(seen: [&str; 3]) -> Value {
        let mut objects: Value = seen.iter().map(|revision| json!({"resourceVersion": revision})).collect();
        Aliases::default().rewrite(&mut objects);
        objects
    }

    #[test]
    fn only_changes_and_the_order_of_resource_versions_count() {
        assert_eq!(revisions(["5", "5", "9"]), revisions(["70", "70", "71"]));
        assert_ne!(revisions(["5", "5", "9"]), revisions(["5", "6", "9"]));
        assert_ne!(revisions(["5", "6", "9"]), revisions(["5", "9", "6"]));
    }

    #[test]
    fn a_time_from_a_template_is_kept() {
        let mut times = json!(["2020-01-01T00:00:00Z", "2026-01-01T00:00:00Z"]);
        Aliases::default().rewrite(&mut times);
        assert_eq!(times, json!(["2020-01-01T00:00:00Z", "now"]));
    }
}
