//! A program's configuration file, whose errors name the line and the key, and quote no value: such files hold secrets.
//!
//! The code that validates a file sees only its value. It begins each message with the key's path, as in `rules[2].level: ...`,
//! and [`Configuration::locate`] adds the line.

use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::granit_parser::Event;

use crate::{Error, builder, files};

/// A file that is valid YAML or JSON.
pub struct Configuration {
    text: String,
    /// The first document, which is all that upstream's programs read.
    pub value: Value,
    /// A message for each key that the file repeats. The last value counts.
    pub repeated_keys: Vec<String>,
}

/// A map or list whose end has not come yet.
struct Open {
    path: String,
    /// Values so far. In a map, every other one is a key.
    count: usize,
    is_map: bool,
    key: String,
}

impl Configuration {
    /// Parses a file's content.
    ///
    /// # Errors
    /// It is not valid YAML, or repeats a key.
    pub fn parse(content: &[u8]) -> Result<Self, String> {
        let file = Self::parse_with_repeated_keys(content)?;
        file.repeated_keys.first().cloned().map_or(Ok(file), Err)
    }

    /// Parses the content of a file in which upstream's program allows a key to be repeated.
    ///
    /// # Errors
    /// It is not valid YAML.
    pub fn parse_with_repeated_keys(content: &[u8]) -> Result<Self, String> {
        // The parser's own messages may quote a value.
        let describe = |error| match error {
            Error::Invalid { line, .. } => format!("invalid YAML at line {line}"),
            other => other.to_string(),
        };
        let text = files::text(content).map_err(describe)?.into_owned();
        let document = crate::read(text.as_bytes()).map_err(describe)?;

        Ok(Self { text, value: document.value, repeated_keys: document.duplicate_keys })
    }

    /// Puts a line before a message that begins with a path: that of the key, or of its nearest parent if it is absent.
    pub fn locate(&self, message: &str) -> String {
        let is_named = |path: &str| message.strip_prefix(path).is_some_and(|rest| rest.starts_with(['.', '[', ':']));
        let mut open: Vec<Open> = Vec::new();
        let mut found = None;

        for (event, span) in builder::events(&self.text).map_while(Result::ok) {
            let (text, starts_map) = match &event {
                Event::Scalar { value, .. } => (&**value, None),
                Event::Alias { .. } => ("", None),
                Event::MappingStart { .. } => ("", Some(true)),
                Event::SequenceStart { .. } => ("", Some(false)),
                Event::MappingEnd { .. } | Event::SequenceEnd { .. } => {
                    open.pop();
                    continue;
                }
                Event::DocumentEnd { .. } => break,
                _ => continue,
            };

            let path = open.last_mut().map(|parent| parent.next_path(text)).unwrap_or_default();
            // A key comes before its value, and a parent before its children.
            if is_named(&path) && found.is_none_or(|(length, _)| path.len() > length) {
                found = Some((path.len(), span.start.line()));
            }
            open.extend(starts_map.map(|is_map| Open { path, count: 0, is_map, key: String::new() }));
        }

        found.map_or_else(|| message.to_owned(), |(_, line)| format!("line {line}: {message}"))
    }
}

impl Open {
    /// The path of the next item, key or value.
    fn next_path(&mut self, text: &str) -> String {
        let index = self.count;
        self.count += 1;
        if !self.is_map {
            return format!("{}[{index}]", self.path);
        }

        if index.is_multiple_of(2) {
            text.clone_into(&mut self.key);
        }
        if self.path.is_empty() { self.key.clone() } else { format!("{}.{}", self.path, self.key) }
    }
}

/// Why a value is not of the expected type.
#[derive(Debug, thiserror::Error)]
#[error("{path}{}{problem}", if path.is_empty() { "" } else { ": " })]
pub struct FieldError {
    /// Empty for the whole document.
    pub path: String,
    /// What is wrong there.
    pub problem: String,
}

/// Decodes the value at `path` of a file.
///
/// # Errors
/// A field is unknown, missing or of another type.
pub fn decode<T: DeserializeOwned>(value: &Value, path: &str) -> Result<T, FieldError> {
    serde_path_to_error::deserialize(value).map_err(|error| {
        let below = error.path().to_string();
        let path = match below.as_str() {
            "." => path.to_owned(),
            _ if path.is_empty() || below.starts_with('[') => format!("{path}{below}"),
            _ => format!("{path}.{below}"),
        };
        FieldError { path, problem: in_our_words(&error.inner().to_string()) }
    })
}

/// Removes the fields that are null, at any depth: Go reads them as absent. The readers of YAML and JSON bound the depth.
pub fn drop_null_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_null_fields);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_null_fields),
        _ => {}
    }
}

/// serde quotes the value that it has found, and names Rust's types.
fn in_our_words(message: &str) -> String {
    let is_mismatch = ["invalid type: ", "invalid value: "].iter().any(|start| message.starts_with(start));
    let Some((_, expected)) = message.rsplit_once(", expected ").filter(|_| is_mismatch) else {
        return message.replacen("unknown variant", "unsupported value", 1);
    };

    let expected = match expected {
        "a sequence" => "a list",
        "a boolean" => "true or false",
        "u8" | "u16" | "u32" | "u64" | "usize" => "a whole number that is not negative, and not too large",
        "i8" | "i16" | "i32" | "i64" => "a whole number that is not too large",
        "f32" | "f64" => "a number",
        _ if expected.starts_with("struct ") || expected.starts_with("internally tagged enum ") => "a map",
        _ => expected,
    };
    format!("expected {expected}")
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Policy {
        rules: Vec<Rule>,
    }

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Rule {
        verbs: Vec<String>,
    }

    fn read(text: &str) -> Result<usize, String> {
        let file = Configuration::parse(text.as_bytes())?;
        let policy: Policy = decode(&file.value, "").map_err(|error| file.locate(&error.to_string()))?;
        Ok(policy.rules.iter().map(|rule| rule.verbs.len()).sum())
    }

    #[test]
    fn an_error_names_the_line_and_the_key_but_no_value() {
        let first = "# a comment\nrules:\n- verbs: [get]\n";
        assert_eq!(read(first), Ok(1));

        for (second, expected) in [
            ("- verbs: c2VjcmV0", "line 4: rules[1].verbs: expected a list"),
            ("- verbs:\n  - get\n  - 1234", "line 6: rules[1].verbs[1]: expected a string"),
            ("- verbs: []\n  verb: []", "line 5: rules[1].verb: unknown field `verb`, expected `verbs`"),
            ("- {}", "line 4: rules[1]: missing field `verbs`"),
            ("- c2VjcmV0", "line 4: rules[1]: expected a map"),
            ("- verbs: a: c2VjcmV0", "invalid YAML at line 4"),
            ("rules: []", "line 4: key \"rules\" already set in map"),
        ] {
            assert_eq!(read(&format!("{first}{second}")), Err(expected.to_owned()));
        }
        assert_eq!(read("{}"), Err("missing field `rules`".to_owned()));
    }

    #[test]
    fn an_absent_key_has_the_line_of_its_parent() {
        let file = Configuration::parse(b"a: 1\nab:\n  c: 2").unwrap();

        assert_eq!(file.locate("ab.d: is required"), "line 2: ab.d: is required");
        assert_eq!(file.locate("about this file"), "about this file");
    }
}
