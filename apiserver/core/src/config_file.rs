//! Strict decoding of the API server's configuration files: an unknown field is an error.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::time::Duration;

/// Decodes a document of this `kind` in one of these `api_versions`. `T` must deny unknown fields.
///
/// # Errors
/// A message for the operator. It quotes no string of the document but the kind and field names: these files hold keys.
pub fn decode<T: DeserializeOwned>(mut document: Value, kind: &str, api_versions: &[&str]) -> Result<T, String> {
    let fields = document.as_object_mut().ok_or_else(|| format!("expected a document of kind {kind}"))?;
    let mut take = |field: &str| fields.remove(field).and_then(|value| value.as_str().map(str::to_owned));
    let found_kind = take("kind").unwrap_or_default();
    let found_version = take("apiVersion").unwrap_or_default();
    if found_kind != kind {
        return Err(format!("kind: found {found_kind:?}, expected {kind:?}"));
    }
    if !api_versions.contains(&found_version.as_str()) {
        return Err(format!("apiVersion: found {found_version:?}, expected one of {api_versions:?}"));
    }

    xebec_yaml::internal::drop_null_fields(&mut document);
    xebec_yaml::internal::decode(&document, "").map_err(|error| error.to_string())
}

/// Parses a duration in Go's notation, such as `90s` or `2m30s`.
///
/// # Errors
/// The text is malformed or negative.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let nanoseconds = xebec_api::time::parse_duration(text).ok().and_then(|nanoseconds| nanoseconds.try_into().ok());
    nanoseconds.map(Duration::from_nanos).ok_or_else(|| format!("{text:?} is not a duration such as 30s or 5m"))
}

/// For `#[serde(default, deserialize_with)]` on an optional duration.
pub(crate) fn optional_duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    parse_duration(&String::deserialize(deserializer)?).map(Some).map_err(serde::de::Error::custom)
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

    fn example(mut document: Value) -> Result<Example, String> {
        document["kind"] = "Example".into();
        document["apiVersion"] = "v1".into();
        decode(document, "Example", &["v1"])
    }

    #[test]
    fn errors_name_fields_but_no_values() {
        assert!(example(json!({"keys": null})).unwrap().keys.is_empty());
        assert_eq!(example(json!({"key": 1})).unwrap_err(), "key: unknown field `key`, expected `keys`");
        assert_eq!(example(json!({"keys": "c2VjcmV0"})).unwrap_err(), "keys: expected a list");
        assert!(decode::<Example>(json!({"kind": "Other"}), "Example", &["v1"]).unwrap_err().contains("Other"));
    }
}
