//! The printer columns of custom resources (apiextensions-apiserver `pkg/registry/customresource/tableconvertor`).

use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_api::{meta, time};

use super::json_path::JsonPath;
use crate::age::since;

/// The column of a CRD that declares none.
const AGE: &str = "CreationTimestamp is a timestamp representing the server time when this object was created. It is not guaranteed to be set in happens-before order across separate operations. Clients may not set this value. It is represented in RFC3339 form and is in UTC.\n\nPopulated by the system. Read-only. Null for lists. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";

/// One of `additionalPrinterColumns`.
#[derive(Clone, Debug)]
pub struct Column {
    name: String,
    kind: String,
    format: String,
    description: String,
    priority: i64,
    /// `None` if the JSONPath is invalid; the column is then empty.
    path: Option<JsonPath>,
}

impl Column {
    /// The columns of a version, which follow the name.
    pub(super) fn of_version(version: &Value) -> Vec<Self> {
        let columns = meta::list_at(version, &["additionalPrinterColumns"]);
        if columns.is_empty() {
            let age =
                json!({"name": "Age", "type": "date", "description": AGE, "jsonPath": ".metadata.creationTimestamp"});
            return vec![Self::parse(&age)];
        }
        columns.iter().map(Self::parse).collect()
    }

    fn parse(column: &Value) -> Self {
        let text = |key: &str| meta::str_at(column, &[key]).to_owned();
        let path = text("jsonPath");
        let description = text("description");
        let description = if description.is_empty() {
            format!("Custom resource definition column (in JSONPath format): {path}")
        } else {
            description
        };

        Self {
            name: text("name"),
            kind: text("type"),
            format: text("format"),
            description,
            priority: meta::i64_at(column, &["priority"]).unwrap_or(0),
            path: JsonPath::parse(&path),
        }
    }

    /// The column's CRD in a Table.
    pub fn definition(&self) -> Value {
        json!({"name": self.name, "type": self.kind, "format": self.format, "description": self.description,
            "priority": self.priority})
    }

    /// The cell for an object; null if the path finds nothing.
    pub fn cell(&self, object: &Value, now: Timestamp) -> Value {
        let found = self.path.as_ref().map(|path| path.find(object)).unwrap_or_default();
        // Like upstream, show the first match.
        let Some(value) = found.first() else { return Value::Null };
        match (self.kind.as_str(), *value) {
            ("string", Value::String(_)) | ("boolean", Value::Bool(_)) => (*value).clone(),
            ("string", Value::Null) => Value::from("<no value>"),
            ("string", other) => Value::from(other.to_string()),
            ("integer", Value::Number(number)) => {
                number.as_i64().or(number.as_f64().map(|n| n as i64)).map_or(Value::Null, Value::from)
            }
            ("number", Value::Number(_)) => (*value).clone(),
            ("date", Value::String(text)) => match time::parse_time(text) {
                Ok(_) => Value::from(since(Some(text), now)),
                Err(_) if matches!(text.as_str(), "" | "null") => Value::from("<unknown>"),
                Err(_) => Value::from("<invalid>"),
            },
            _ => Value::Null,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_have_the_type_of_their_column() {
        let object = json!({"metadata": {"creationTimestamp": "2026-11-21T01:00:00Z"},
            "spec": {"n": 3, "text": "t", "list": [1, 2], "on": true, "when": "never", "none": null}});
        let now: Timestamp = "2026-11-21T02:30:00Z".parse().expect("a time");
        for (kind, path, expected) in [
            ("string", ".spec.text", json!("t")),
            ("string", ".spec.n", json!("3")),
            ("string", ".spec.list", json!("[1,2]")),
            ("integer", ".spec.n", json!(3)),
            ("integer", ".spec.text", Value::Null),
            ("boolean", ".spec.on", json!(true)),
            ("date", ".metadata.creationTimestamp", json!("90m")),
            ("date", ".spec.when", json!("<invalid>")),
            ("string", ".spec.none", json!("<no value>")),
            ("string", ".spec.absent", Value::Null),
        ] {
            let column = Column::parse(&json!({"name": "C", "type": kind, "jsonPath": path}));
            assert_eq!(column.cell(&object, now), expected, "{kind} {path}");
        }
        let date = Column::parse(&json!({"name": "C", "type": "date", "jsonPath": ".when"}));
        assert_eq!(date.cell(&json!({"when": ""}), now), "<unknown>");
        assert_eq!(Column::of_version(&json!({}))[0].cell(&object, now), json!("90m"));
    }
}
