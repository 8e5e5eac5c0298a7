//! Strict decoding of the API server's configuration files: an unknown field is an error.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::fmt::Display;
use std::time::Duration;
use xebec_cel::CompileError;
use xebec_yaml::FieldError;

/// A mistake in a configuration. `path` names the field, as `jwt[0].issuer`, and is empty for the value as a whole.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ConfigError {
    #[error("{path}{}{problem}", if path.is_empty() { "" } else { ": " })]
    Invalid { path: String, problem: String },
    #[error("{path}: {source}")]
    Expression { path: String, source: CompileError },
}

impl ConfigError {
    pub(crate) fn new(problem: impl Display) -> Self {
        Self::at("", problem)
    }

    /// A problem of the field at `path`.
    pub fn at(path: impl Into<String>, problem: impl Display) -> Self {
        Self::Invalid { path: path.into(), problem: problem.to_string() }
    }

    /// The same error for a document that holds the value at `parent`. A key with a space does not extend the path.
    pub fn below(mut self, parent: &str) -> Self {
        let (Self::Invalid { path, .. } | Self::Expression { path, .. }) = &mut self;
        if path.is_empty() || path.contains(' ') {
            return Self::at(parent, self);
        }

        *path = format!("{parent}.{path}");
        self
    }
}

impl From<FieldError> for ConfigError {
    fn from(FieldError { path, problem }: FieldError) -> Self {
        Self::Invalid { path, problem }
    }
}

/// Decodes a document of this `kind` in one of these `api_versions`. `T` must deny unknown fields.
///
/// # Errors
/// A message for the operator. It quotes no string of the document but the kind and field names: these files hold keys.
pub fn decode_document<T: DeserializeOwned>(
    mut document: Value,
    kind: &str,
    api_versions: &[&str],
) -> Result<T, ConfigError> {
    let fields =
        document.as_object_mut().ok_or_else(|| ConfigError::new(format!("expected a document of kind {kind}")))?;
    let mut take = |field: &str| fields.remove(field).and_then(|value| value.as_str().map(str::to_owned));
    let found_kind = take("kind").unwrap_or_default();
    let found_version = take("apiVersion").unwrap_or_default();
    if found_kind != kind {
        return Err(ConfigError::at("kind", format!("found {found_kind:?}, expected {kind:?}")));
    }
    if !api_versions.contains(&found_version.as_str()) {
        return Err(ConfigError::at(
            "apiVersion",
            format!("found {found_version:?}, expected {}", alternatives(api_versions)),
        ));
    }

    xebec_yaml::drop_null_fields(&mut document);
    xebec_yaml::decode(&document, "").map_err(ConfigError::from)
}

/// The allowed values in a message: `16, 24 or 32`.
pub(crate) fn alternatives(values: &[impl Display]) -> String {
    let values: Vec<String> = values.iter().map(ToString::to_string).collect();
    match values.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        _ => values.concat(),
    }
}

/// Parses a duration in Go's notation, such as `90s` or `2m30s`.
///
/// # Errors
/// The text is malformed or negative.
pub fn duration(text: &str) -> Result<Duration, ConfigError> {
    let nanoseconds = xebec_api::time::parse_duration(text).ok().and_then(|nanoseconds| nanoseconds.try_into().ok());
    nanoseconds
        .map(Duration::from_nanos)
        .ok_or_else(|| ConfigError::new(format!("{text:?} is not a duration such as 30s or 5m")))
}

/// For `#[serde(default, deserialize_with)]` on an optional duration.
pub(crate) fn optional_duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    duration(&String::deserialize(deserializer)?).map(Some).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Example {
        #[serde(default)]
        keys: Vec<u8>,
    }

    fn example(mut document: Value) -> Result<Example, ConfigError> {
        document["kind"] = "Example".into();
        document["apiVersion"] = "v1".into();
        decode_document(document, "Example", &["v1"])
    }

    #[test]
    fn a_wrong_version_is_told_the_right_ones() {
        let document = json!({"kind": "Example", "apiVersion": "v0"});
        let error = decode_document::<Example>(document, "Example", &["v1", "v2", "v3"]).unwrap_err();
        assert_eq!(error.to_string(), "apiVersion: found \"v0\", expected v1, v2 or v3");
    }

    #[test]
    fn a_nested_error_has_the_whole_path() {
        assert_eq!(ConfigError::at("b", "wrong").below("a[0]").to_string(), "a[0].b: wrong");
        assert_eq!(ConfigError::new("wrong").below("a[0]").to_string(), "a[0]: wrong");
    }

    #[test]
    fn errors_name_fields_but_no_values() {
        assert!(example(json!({"keys": null})).unwrap().keys.is_empty());
        assert_eq!(example(json!({"key": 1})).unwrap_err().to_string(), "key: unknown field `key`, expected `keys`");
        assert_eq!(example(json!({"keys": "c2VjcmV0"})).unwrap_err().to_string(), "keys: expected a list");
        assert!(
            decode_document::<Example>(json!({"kind": "Other"}), "Example", &["v1"])
                .unwrap_err()
                .to_string()
                .contains("Other")
        );
    }
}
