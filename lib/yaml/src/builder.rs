//! Builds a value from parser events, without recursion.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{Event, Options, Parser, ScalarStyle, ScanError, Span, Tag};

use crate::{ALIAS_BYTES_MAX, DEPTH_MAX, Document, Error, MAPS_MAX, VALUES_MAX, leniency, scalar};

/// Estimated memory of a value besides its text, in bytes.
const VALUE_BYTES: usize = 32;
/// Estimated memory of a map or list besides its items, in bytes.
const COLLECTION_BYTES: usize = 512;
/// Duplicate keys that are reported for one document.
const DUPLICATE_KEYS_MAX: usize = 100;

/// A finished value with its extent.
#[derive(Clone)]
struct Node {
    value: Value,
    bytes: usize,
    depth: usize,
    line: usize,
    /// Whether it is an unquoted `<<`.
    is_merge_key: bool,
}

/// A map or list whose end has not come yet.
struct Open {
    node: Node,
    anchor: usize,
    /// The key whose value comes next.
    key: Option<Node>,
    /// Keys that came by a merge: overriding one is no duplicate.
    merged: HashSet<String>,
}

#[derive(Default)]
struct Builder {
    open: Vec<Open>,
    anchors: HashMap<usize, Node>,
    copied_bytes: usize,
    maps: usize,
    values: usize,
    document: Document,
}

pub(crate) fn events(text: &str) -> impl Iterator<Item = Result<(Event<'_>, Span), ScanError>> {
    let mut options = Options::default();
    options.set_emit_comments(false);
    Parser::new_from_str_with_options(text, options)
}

pub(crate) fn first_document(source: &str) -> Result<Document, Error> {
    let mut builder = Builder::default();
    for event in events(source) {
        let (event, span) = event.map_err(|error| invalid(error.marker().line(), error.info()))?;
        let line = span.start.line();
        match event {
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                let text = leniency::without_added_newline(&value, style, &span, source);
                builder.finish(scalar_node(text, style, tag.as_deref(), line)?, anchor_id)?;
            }
            Event::Alias { anchor_id, .. } => builder.alias(anchor_id, line)?,
            Event::SequenceStart { anchor_id, .. } => builder.start(Value::Array(Vec::new()), anchor_id, line)?,
            Event::MappingStart { anchor_id, .. } => builder.start(Value::Object(Map::new()), anchor_id, line)?,
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                if let Some(open) = builder.open.pop() {
                    builder.finish(open.node, open.anchor)?;
                }
            }
            Event::DocumentEnd { .. } => break,
            _ => {}
        }
    }
    Ok(builder.document)
}

fn invalid(line: usize, message: impl Into<String>) -> Error {
    Error::Invalid { line, message: message.into() }
}

fn scalar_node(text: &str, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> Result<Node, Error> {
    let is_plain = matches!(style, ScalarStyle::Plain { .. }) && tag.is_none();
    let value = match tag.and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:")) {
        Some(tag) => scalar::tagged(&tag, text),
        None if is_plain => scalar::plain(text),
        None => Ok(text.into()),
    };
    let value = value.map_err(|error| invalid(line, error.to_string()))?;
    Ok(Node { value, bytes: VALUE_BYTES + text.len(), depth: 0, line, is_merge_key: is_plain && text == "<<" })
}

impl Builder {
    fn start(&mut self, value: Value, anchor: usize, line: usize) -> Result<(), Error> {
        if self.open.len() >= DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        let node = Node { value, bytes: COLLECTION_BYTES, depth: 1, line, is_merge_key: false };
        self.open.push(Open { node, anchor, key: None, merged: HashSet::new() });
        Ok(())
    }

    fn alias(&mut self, anchor: usize, line: usize) -> Result<(), Error> {
        let node = self.anchors.get(&anchor).ok_or_else(|| invalid(line, "anchor value contains itself"))?;
        if self.open.len() + node.depth > DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        let node = Node { line, ..copy(node, &mut self.copied_bytes)? };
        self.finish(node, 0)
    }

    /// Puts a finished node into its parent. The parser numbers anchors from 1.
    fn finish(&mut self, node: Node, anchor: usize) -> Result<(), Error> {
        let is_key = self.open.last().is_some_and(|parent| parent.node.value.is_object() && parent.key.is_none());
        self.values += usize::from(!is_key);
        self.maps += usize::from(node.value.as_object().is_some_and(|map| !map.is_empty()));
        if self.maps > MAPS_MAX || self.values > VALUES_MAX {
            return Err(Error::TooLarge);
        }

        if anchor != 0 {
            self.anchors.insert(anchor, copy(&node, &mut self.copied_bytes)?);
        }

        let Some(parent) = self.open.last_mut() else {
            self.document.value = node.value;
            return Ok(());
        };
        parent.node.bytes += node.bytes;
        parent.node.depth = parent.node.depth.max(node.depth + 1);

        match (&mut parent.node.value, parent.key.take()) {
            (Value::Array(items), _) => items.push(node.value),
            (Value::Object(map), Some(key)) if key.is_merge_key => merge(map, node, &mut parent.merged)?,
            (Value::Object(map), Some(key)) => {
                let key = key_text(key)?;
                let duplicates = &mut self.document.duplicate_keys;
                if map.contains_key(&key) && !parent.merged.remove(&key) && duplicates.len() < DUPLICATE_KEYS_MAX {
                    duplicates.push(format!("line {}: key {key:?} already set in map", node.line));
                }
                map.insert(key, node.value);
            }
            _ => parent.key = Some(node),
        }
        Ok(())
    }
}

fn copy(node: &Node, copied_bytes: &mut usize) -> Result<Node, Error> {
    *copied_bytes += node.bytes;
    if *copied_bytes > ALIAS_BYTES_MAX { Err(Error::ExcessiveAliasing) } else { Ok(node.clone()) }
}

fn key_text(key: Node) -> Result<String, Error> {
    match key.value {
        Value::String(text) => Ok(text),
        Value::Bool(_) | Value::Number(_) => Ok(key.value.to_string()),
        _ => Err(invalid(key.line, "a map key must be a string, a number or a boolean")),
    }
}

/// As in go-yaml v2, a merge overrides the keys before it, and the first map of a list overrides the later ones.
fn merge(map: &mut Map<String, Value>, source: Node, merged: &mut HashSet<String>) -> Result<(), Error> {
    let sources = match source.value {
        Value::Array(items) => items,
        other => vec![other],
    };

    for item in sources.into_iter().rev() {
        let Value::Object(entries) = item else {
            return Err(invalid(source.line, "map merge requires map or sequence of maps as the value"));
        };
        merged.extend(entries.keys().cloned());
        map.extend(entries);
    }
    Ok(())
}
