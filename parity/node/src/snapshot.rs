//! Observations as values by path, and the differences between two sets of them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The fields that identify an item of a list, whose order is then not compared.
const ITEM_KEYS: [&str; 4] = ["destination", "mountPath", "name", "type"];
/// The part by which two measurements may differ.
const TOLERANCE: f64 = 0.2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Snapshot(BTreeMap<String, String>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) path: String,
    pub(crate) ours: Option<String>,
    pub(crate) stock: Option<String>,
}

impl Snapshot {
    /// A path that is added again gets both values.
    pub(crate) fn add(&mut self, path: String, value: &str) {
        self.0.entry(path).and_modify(|earlier| *earlier += &format!(", {value}")).or_insert_with(|| value.to_owned());
    }

    /// Adds a measured value. It equals another that is within `slack` and [`TOLERANCE`] of it.
    pub(crate) fn add_measured(&mut self, path: String, value: f64, slack: f64) {
        self.0.insert(path, format!("{value}±{slack}"));
    }

    /// Adds each leaf of `value`. Of times and container IDs only the presence counts.
    pub(crate) fn add_json(&mut self, path: String, value: &Value) {
        match value {
            Value::Null => {}
            _ if ["Time", "edAt", "containerID"].iter().any(|suffix| path.ends_with(suffix)) => self.add(path, "set"),
            Value::Object(fields) => {
                for (name, field) in fields {
                    self.add_json(format!("{path}.{name}"), field);
                }
            }
            Value::Array(items) => {
                for item in items {
                    let key = ITEM_KEYS.iter().find_map(|key| item[key].as_str());
                    self.add_json(key.map_or_else(|| path.clone(), |key| format!("{path}[{key}]")), item);
                }
            }
            Value::String(text) => self.add(path, text),
            other => self.add(path, &other.to_string()),
        }
    }

    /// Replaces in all values, in this order, the texts that differ between any two pods.
    pub(crate) fn replace(&mut self, replacements: &[(String, String)]) {
        for value in self.0.values_mut() {
            for (text, placeholder) in replacements {
                if !text.is_empty() && value.contains(text) {
                    *value = value.replace(text, placeholder);
                }
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// A container that one side lacks is one difference, and not one for each of its values.
    pub(crate) fn differences(&self, stock: &Self) -> Vec<Difference> {
        let mut differences = Vec::new();
        for path in self.0.keys().chain(stock.0.keys()).collect::<BTreeSet<_>>() {
            if self.0.get(path).zip(stock.0.get(path)).is_some_and(|(ours, stock)| are_equal(ours, stock)) {
                continue;
            }

            let item = path.find("].").map_or("", |end| &path[..=end]);
            differences.push(if self.presence(item) == stock.presence(item) {
                Difference { path: path.clone(), ours: self.0.get(path).cloned(), stock: stock.0.get(path).cloned() }
            } else {
                Difference { path: item.to_owned(), ours: self.presence(item), stock: stock.presence(item) }
            });
        }
        differences.dedup();
        differences
    }

    fn presence(&self, prefix: &str) -> Option<String> {
        let (next, _) = self.0.range(prefix.to_owned()..).next()?;
        next.starts_with(prefix).then(|| "present".to_owned())
    }
}

fn are_equal(ours: &str, stock: &str) -> bool {
    let measured = |text: &str| -> Option<(f64, f64)> {
        let (value, slack) = text.split_once('±')?;
        value.parse().ok().zip(slack.parse().ok())
    };
    match (measured(ours), measured(stock)) {
        (Some((ours, _)), Some((stock, slack))) => (ours - stock).abs() <= slack + stock.abs() * TOLERANCE,
        _ => ours == stock,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_and_the_order_of_plain_lists_count_and_times_do_not() {
        let [ours, stock] = [
            json!({"args": ["a", "b"], "list": [{"name": "x", "startedAt": "1"}, {"name": "y", "ready": true}]}),
            json!({"args": ["b", "a"], "list": [{"name": "y"}, {"name": "x", "startedAt": "2"}]}),
        ]
        .map(|value| {
            let mut snapshot = Snapshot::default();
            snapshot.add_json("pod".into(), &value);
            snapshot
        });

        let paths: Vec<String> = ours.differences(&stock).into_iter().map(|difference| difference.path).collect();
        assert_eq!(paths, ["pod.args", "pod.list[y].ready"]);
    }

    #[test]
    fn measurements_are_equal_within_their_tolerance() {
        assert_eq!(["124±5", "126±5", "100"].map(|ours| are_equal(ours, "100±5")), [true, false, false]);
    }
}
