//! Objects as YAML for reading and editing, and the line at which each field stands.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hasher as _},
};

use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser};
use sha2::{Digest as _, Sha256};
use xebec_api::meta;

/// Longest manifest, in bytes: the API server's largest body.
const MANIFEST_BYTES_MAX: usize = 3 << 20;

/// YAML that the API server reads back as the same value. Where the writer's dialect would differ, JSON, which is YAML too.
pub fn write(value: &Value) -> String {
    if !xebec_yaml::is_indentable(value) {
        return format!("{value}\n");
    }
    let options = serde_saphyr::ser_options! { compact_list_indent: true, folded_wrap_chars: usize::MAX };
    let is_faithful = |text: &String| xebec_yaml::read(text.as_bytes()).is_ok_and(|read| read.value == *value);
    serde_saphyr::to_string_with_options(value, options)
        .ok()
        .filter(is_faithful)
        .unwrap_or_else(|| format!("{value:#}\n"))
}

/// An object without what the server keeps up by itself, and would ignore in an update.
pub fn editable(object: &Value, has_status_subresource: bool) -> Value {
    let mut object = object.clone();
    for field in ["managedFields", "resourceVersion", "generation"] {
        meta::remove(&mut object, &["metadata", field]);
    }
    if has_status_subresource {
        meta::remove(&mut object, &["status"]);
    }
    object
}

/// Tells whether an [`editable`] object has changed. Its resourceVersion would also change with every status update.
pub fn digest(editable: &Value) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(editable.to_string()))
}

/// Something wrong with a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// From 1.
    pub line: Option<usize>,
    /// As the API server names it: `spec.containers[0].image`. May be empty.
    pub field: String,
    pub message: String,
}

impl FieldError {
    pub fn at(line: Option<usize>, message: impl Into<String>) -> Self {
        Self { line, field: String::new(), message: message.into() }
    }
}

/// One object as the user wrote it.
#[derive(Debug)]
pub struct Manifest {
    pub object: Value,
    /// By the hash of a field's [`Path`].
    lines: HashMap<u64, usize>,
}

impl Manifest {
    pub fn parse(text: &str) -> Result<Self, FieldError> {
        if text.len() > MANIFEST_BYTES_MAX {
            return Err(FieldError::at(None, format!("the manifest exceeds the limit of {MANIFEST_BYTES_MAX} bytes")));
        }

        let document = xebec_yaml::read(text.as_bytes()).map_err(|error| match error {
            xebec_yaml::Error::Invalid { line, message } => FieldError::at(Some(line), message),
            other => FieldError::at(None, other.to_string()),
        })?;
        if let Some(duplicate) = document.duplicate_keys.first() {
            let line = duplicate.strip_prefix("line ").and_then(|rest| rest.split_once(": "));
            let (line, message) = line.map_or((None, &**duplicate), |(line, message)| (line.parse().ok(), message));
            return Err(FieldError::at(line, message));
        }

        let lines = field_lines(text)?;
        if meta::api_version(&document.value).is_empty() || meta::kind(&document.value).is_empty() {
            return Err(FieldError::at(Some(1), "an object needs apiVersion and kind"));
        }
        if !document.value["metadata"].is_object() {
            return Err(FieldError::at(Some(1), "an object needs metadata with a name"));
        }
        Ok(Self { object: document.value, lines })
    }

    /// An error at a field's line; for a field that is missing, at its nearest parent's.
    pub fn error(&self, field: &str, message: impl Into<String>) -> FieldError {
        let mut path = Path::default();
        let mut line = None;
        for step in field.replace(']', "").split(['.', '[']) {
            path = path.child(step);
            line = self.lines.get(&path.hash()).copied().or(line);
        }
        FieldError { line, field: field.to_owned(), message: message.into() }
    }

    /// The errors of a Status: its causes, or the fields that a decoding error names in its message.
    pub fn errors(&self, message: &str, details: &Value) -> Vec<FieldError> {
        let causes = meta::list_at(details, &["causes"]).iter();
        let mut errors: Vec<_> = causes
            .map(|cause| self.error(meta::str_at(cause, &["field"]), meta::str_at(cause, &["message"])))
            .collect();

        let unknown = message.split("unknown field \"").skip(1).filter_map(|rest| rest.split('"').next());
        errors.extend(unknown.map(|field| self.error(field, "unknown field")));

        // "cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32"
        let mistyped =
            message.split_once("Go struct field ").and_then(|(_, rest)| rest.split(' ').next()?.split_once('.'));
        if errors.is_empty() {
            errors.push(self.error(mistyped.map_or("", |(_, field)| field), message));
        }
        errors
    }
}

/// A field's path, with a dot before every key and index. Only its hash is kept: every value below a long key would repeat it.
#[derive(Clone, Default)]
struct Path(DefaultHasher);

impl Path {
    fn child(&self, key: &str) -> Self {
        let mut hasher = self.0.clone();
        // The server's errors do not tell a dot in a key from one between keys.
        for step in key.split('.') {
            hasher.write_u8(b'.');
            hasher.write(step.as_bytes());
        }
        Self(hasher)
    }

    fn hash(&self) -> u64 {
        self.0.finish()
    }
}

/// A map or list whose end has not come yet.
enum Open {
    /// With the key whose value comes next.
    Map(Path, Option<Path>),
    /// With the next index.
    List(Path, usize),
}

fn field_lines(text: &str) -> Result<HashMap<u64, usize>, FieldError> {
    let mut lines = HashMap::new();
    let mut open = Vec::<Open>::new();
    let mut is_finished = false;

    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| FieldError::at(Some(error.marker().line()), error.info()))?;
        let key = match &event {
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => {
                open.pop();
                is_finished = open.is_empty();
                continue;
            }
            Event::Scalar { value, .. } => value.as_ref(),
            Event::MappingStart { .. } | Event::SequenceStart { .. } | Event::Alias { .. } => "",
            _ => continue,
        };

        // A `---` at the end begins a document that is an empty scalar.
        if is_finished && !matches!(event, Event::Scalar { .. } if matches!(key, "" | "~")) {
            return Err(FieldError::at(
                Some(span.start.line()),
                "a second document begins here; save one object at a time",
            ));
        }

        let path = match open.last_mut() {
            Some(Open::Map(parent, pending)) => {
                pending.take().unwrap_or_else(|| pending.insert(parent.child(key)).clone())
            }
            Some(Open::List(parent, index)) => parent.child(&std::mem::replace(index, *index + 1).to_string()),
            None => Path::default(),
        };
        lines.entry(path.hash()).or_insert(span.start.line());

        match event {
            Event::MappingStart { .. } => open.push(Open::Map(path, None)),
            Event::SequenceStart { .. } => open.push(Open::List(path, 0)),
            _ => {}
        }
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const POD: &str = "apiVersion: v1\nkind: Pod\nmetadata:\n  labels: {a.b/c: d}\nspec:\n  containers:\n  - name: a\n  - name: b\n    port: 1\n";

    #[test]
    fn strings_that_look_like_other_types_survive_as_yaml() {
        let long = "word ".repeat(60);
        let strings = ["on", "y", "0644", "1e3", "null", "", "a: b", "two\nlines\n", " lead", "1_000", "12:30", &long];
        for text in strings {
            let value = json!({"data": {"key": text}});
            let written = write(&value);
            assert!(written.starts_with("data:"), "{written}");
            assert_eq!(xebec_yaml::read(written.as_bytes()).unwrap().value, value);
        }
    }

    #[test]
    fn the_servers_errors_stand_at_their_fields() {
        let manifest = Manifest::parse(POD).unwrap();
        let lines =
            |message, details| manifest.errors(message, &details).iter().map(|error| error.line).collect::<Vec<_>>();
        let causes = ["spec.containers[1].name", "spec.containers[0].image", "metadata.labels[a.b/c]"]
            .map(|field| json!({"field": field}));
        assert_eq!(lines("invalid", json!({"causes": causes})), [Some(8), Some(7), Some(4)]);
        assert_eq!(lines("strict decoding error: unknown field \"spec.containers[1].port\"", Value::Null), [Some(9)]);
        assert_eq!(
            lines("cannot unmarshal into Go struct field PodSpec.spec.containers of type x", Value::Null),
            [Some(6)]
        );
        assert_eq!(lines("denied by a webhook", Value::Null), [None]);
    }

    #[test]
    fn nothing_in_a_manifest_is_dropped() {
        let line = |text: String| Manifest::parse(&text).unwrap_err().line;
        assert_eq!(line(format!("{POD}---\nkind: Service\n")), Some(11));
        assert_eq!(line(format!("{POD}kind: Service\n")), Some(10));
        assert!(line("a: [\n".into()).is_some());
        assert!(Manifest::parse(&format!("---\n{POD}---\n")).is_ok());
    }
}
