//! How two versions of an object differ, field by field.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fmt;

/// One step from a value to a part of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PathStep {
    /// A field of an object, or a key of a map.
    Field(String),
    /// The item of a list that has these values in these fields, as `{"name": "web"}`. A list whose items have no such
    /// fields is compared as a whole.
    Item(Map<String, Value>),
}

/// The way from an object's root to a field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FieldPath(pub Vec<PathStep>);

/// `spec.containers[name=web].image`, or `metadata.labels["app.kubernetes.io/name"]`.
impl fmt::Display for FieldPath {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_word = |name: &str| {
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let condition = |(name, value): (&String, &Value)| match value {
            Value::String(text) => format!("{name}={text}"),
            other => format!("{name}={other}"),
        };

        for (position, step) in self.0.iter().enumerate() {
            match step {
                PathStep::Field(name) if !is_word(name) => write!(formatter, "[{name:?}]")?,
                PathStep::Field(name) if position == 0 => write!(formatter, "{name}")?,
                PathStep::Field(name) => write!(formatter, ".{name}")?,
                PathStep::Item(keys) => {
                    write!(formatter, "[{}]", keys.iter().map(condition).collect::<Vec<_>>().join(","))?;
                }
            }
        }
        Ok(())
    }
}

/// A field in one version of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FieldValue {
    /// It is not set.
    #[default]
    Absent,
    /// It has this value, which may be `null`.
    Value(Value),
    /// It is set, and part of a Secret.
    Hidden,
    /// It is set, to a value of this many bytes, for which the response has no space.
    TooLarge(usize),
}

/// A field that was added, changed or removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FieldDifference {
    /// The field.
    pub path: FieldPath,
    /// Its earlier value.
    pub before: FieldValue,
    /// Its later value.
    pub after: FieldValue,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_path_is_printed_as_people_write_it() {
        for (path, text) in [
            (json!(["spec", "containers", {"name": "web"}, "image"]), "spec.containers[name=web].image"),
            (json!(["spec", "ports", {"port": 80}]), "spec.ports[port=80]"),
            (json!(["metadata", "labels", "example.com/a"]), r#"metadata.labels["example.com/a"]"#),
        ] {
            assert_eq!(serde_json::from_value::<FieldPath>(path).unwrap().to_string(), text);
        }
    }

    #[test]
    fn null_is_not_absence() {
        let json = json!({"path": ["spec"], "before": {"value": null}, "after": "absent"});
        let difference: FieldDifference = serde_json::from_value(json.clone()).unwrap();

        assert_eq!((&difference.before, &difference.after), (&FieldValue::Value(Value::Null), &FieldValue::Absent));
        assert_eq!(serde_json::to_value(difference).unwrap(), json);
    }
}
