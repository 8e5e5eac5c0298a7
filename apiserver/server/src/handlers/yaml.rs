//! YAML request bodies. Of a key's values the last one counts, and strict decoding reports the others.

use serde_json::Value;
use xebec_api::codec::{self, Budget};

/// How go-yaml begins a list of errors. Each is a line of its own.
const ERRORS_PREFIX: &str = "yaml: unmarshal errors:\n  ";

/// Reads a document, with the error that go-yaml's strict decoding has for its duplicate keys.
pub fn read(bytes: &[u8]) -> Result<(Value, Option<String>), xebec_yaml::Error> {
    let xebec_yaml::Document { value, duplicate_keys } = xebec_yaml::read(bytes)?;
    Ok((value, (!duplicate_keys.is_empty()).then(|| format!("{ERRORS_PREFIX}{}", duplicate_keys.join("\n  ")))))
}

/// client-go sends JSON as `application/apply-patch+yaml`, and a JSON parser reads that several times as fast. `None` where
/// YAML might read it otherwise: duplicate keys, floats, characters beyond printable ASCII.
pub fn plain_json(bytes: &[u8], budget: &Budget<'_>) -> Option<Value> {
    fn has_float(value: &Value) -> bool {
        match value {
            Value::Array(items) => items.iter().any(has_float),
            Value::Object(map) => map.values().any(has_float),
            scalar => scalar.is_f64(),
        }
    }

    if !bytes.starts_with(b"{") || !bytes.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\n')) {
        return None;
    }

    let decoded = codec::decode_untyped_within(bytes, budget).ok()?;
    (decoded.strict.is_empty() && !has_float(&decoded.value)).then_some(decoded.value)
}

/// A strict decoding error as warnings: those of YAML are many in one (apiserver `handlers/rest.go`, `parseYAMLWarnings`).
pub fn warnings(error: &str) -> impl Iterator<Item = String> {
    error.strip_prefix(ERRORS_PREFIX).unwrap_or(error).split('\n').map(|line| line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn json_is_read_as_yaml_reads_it() {
        let plain = r#"{"a": [1, -2, 18446744073709551615, null, true], "on": "0644", "b": {"c": "\u00e9\n\"<"}}"#;
        let as_json = |text: &str| plain_json(text.as_bytes(), &Budget::new(Budget::BODY));
        assert!(as_json(plain).is_some());
        for text in [plain, r#"{"a": 1.0, "b": 1e3}"#, r#"{"a": 1, "a": 2}"#, "{a: on}", r#"{"<<": {"a": 1}}"#] {
            let yaml = xebec_yaml::read(text.as_bytes()).unwrap();
            let (value, duplicates) =
                as_json(text).map_or_else(|| read(text.as_bytes()).unwrap(), |value| (value, None));
            assert_eq!((value, duplicates.is_none()), (yaml.value, yaml.duplicate_keys.is_empty()), "{text}");
        }
    }

    #[test]
    fn of_equal_keys_the_last_counts_and_the_others_are_reported() {
        let text = b"a: 1\nb:\n  - c: v\n    c: w\n  - null\na: true\n";
        let (value, said) = read(text).unwrap();
        assert_eq!(value, json!({"a": true, "b": [{"c": "w"}, null]}));
        let said = said.expect("an error");
        let lines = ["line 4: key \"c\" already set in map", "line 6: key \"a\" already set in map"];
        assert_eq!(said, format!("yaml: unmarshal errors:\n  {}", lines.join("\n  ")));
        assert_eq!(warnings(&said).collect::<Vec<_>>(), lines);
        assert_eq!(read(b"a: 1\nb: [a, a]\n").unwrap().1, None);
        assert_eq!(warnings("unknown field \"x\"").collect::<Vec<_>>(), ["unknown field \"x\""]);
    }
}
