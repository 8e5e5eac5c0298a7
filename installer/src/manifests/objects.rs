//! The objects in a manifest, read as kubectl reads them.

use serde_json::Value;

/// The label by which Kubernetes' addon manager creates an object, but never updates it.
const MODE_LABEL: &str = "addonmanager.kubernetes.io/mode";

/// It has no `Debug`: it may be a Secret.
pub struct Object {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    pub body: Value,
}

/// Lines count from the start of the file. No message quotes a value.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("invalid YAML at line {line}")]
    Syntax { line: usize },
    #[error("the document at line {line}: {source}")]
    Limit { line: usize, source: xebec_yaml::Error },
    #[error("the document at line {line} has no valid {field}")]
    Field { line: usize, field: &'static str },
}

pub fn parse(text: &str) -> Result<Vec<Object>, ParseError> {
    let mut objects = Vec::new();
    for (line, document) in xebec_yaml::documents(text) {
        let mut value = match xebec_yaml::read(document.as_bytes()) {
            Ok(document) => document.value,
            Err(xebec_yaml::Error::Invalid { line: within, .. }) => {
                return Err(ParseError::Syntax { line: line + within - 1 });
            }
            Err(source) => return Err(ParseError::Limit { line, source }),
        };
        if value.is_null() {
            continue;
        }

        let is_list = value["kind"].as_str().is_some_and(|kind| kind.ends_with("List"));
        let value_is_list = value["kind"] == "List";
        let bodies = match value.get_mut("items") {
            Some(Value::Array(items)) if is_list => std::mem::take(items),
            Some(Value::Null) | None if value_is_list => Vec::new(),
            _ => vec![value],
        };
        for body in bodies {
            objects.push(Object::new(body, line)?);
        }
    }
    Ok(objects)
}

impl Object {
    fn new(body: Value, line: usize) -> Result<Self, ParseError> {
        let text = |field: &'static str| {
            let found = field.split('.').fold(&body, |value, key| &value[key]).as_str();
            found.filter(|text| !text.is_empty()).map(str::to_owned).ok_or(ParseError::Field { line, field })
        };
        let object = Self { api_version: text("apiVersion")?, kind: text("kind")?, name: text("metadata.name")?, body };

        // No object has such a name, and it would address another URL.
        if object.name.contains(['/', '%']) || [".", ".."].contains(&object.name.as_str()) {
            return Err(ParseError::Field { line, field: "metadata.name" });
        }
        if xebec_api::url::escape(object.namespace()) != object.namespace() {
            return Err(ParseError::Field { line, field: "metadata.namespace" });
        }
        Ok(object)
    }

    pub fn namespace(&self) -> &str {
        self.body["metadata"]["namespace"].as_str().filter(|name| !name.is_empty()).unwrap_or("default")
    }

    /// The same for all versions of one object.
    pub fn key(&self) -> String {
        let group = self.api_version.split_once('/').map_or("", |(group, _)| group);
        format!("{group}/{}/{}/{}", self.kind, self.namespace(), self.name)
    }

    pub fn is_create_only(&self) -> bool {
        self.body["metadata"]["labels"][MODE_LABEL] == "EnsureExists"
    }

    pub fn is_job(&self) -> bool {
        self.api_version == "batch/v1" && self.kind == "Job"
    }

    /// Whether other objects may need it to exist.
    pub fn is_prerequisite(&self) -> bool {
        ["Namespace", "CustomResourceDefinition"].contains(&self.kind.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECT: &str = "{apiVersion: v1, kind: A, metadata: {name: a}, mode: 0644}";

    #[test]
    fn documents_and_lists_give_their_objects() {
        let text = format!("\u{feff}# a\n---\r\n{OBJECT}\r\n--- # b\nkind: List\nitems: [{OBJECT}]\n--- {OBJECT}\n---");
        let modes: Vec<_> = parse(&text).unwrap().iter().map(|object| object.body["mode"].clone()).collect();
        assert_eq!(modes, [0o644; 3]);
    }

    #[test]
    fn json_objects_may_follow_each_other_and_a_list_may_be_empty() {
        let object = r#"{"apiVersion": "v1", "kind": "A", "metadata": {"name": "a"}}"#;
        assert_eq!(parse(&format!(r#"{object} {{"kind": "List"}} {object}"#)).unwrap().len(), 2);
    }

    #[test]
    fn a_name_may_be_odd_but_addresses_no_other_url() {
        let is_accepted = |metadata| parse(&format!("{{apiVersion: v1, kind: A, metadata: {metadata}}}")).is_ok();
        assert!(is_accepted("{name: 'who? #1'}"));
        for metadata in ["{name: a/b}", "{name: '..'}", "{name: a, namespace: 'b?c'}"] {
            assert!(!is_accepted(metadata), "{metadata}");
        }
    }

    #[test]
    fn an_error_has_the_line_in_the_file() {
        for (second, expected) in [
            ("password: a: b", "invalid YAML at line 3"),
            ("{apiVersion: v1, kind: A}", "the document at line 2 has no valid metadata.name"),
            ("text", "the document at line 2 has no valid apiVersion"),
        ] {
            assert_eq!(parse(&format!("{OBJECT}\n---\n{second}\n")).err().unwrap().to_string(), expected);
        }
    }
}
