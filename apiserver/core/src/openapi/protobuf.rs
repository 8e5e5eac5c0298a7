//! An OpenAPI v2 document as protobuf: gnostic's `openapi.v2.Document`, the only form of v2 that client-go reads.
//!
//! Each message is a table of JSON keys and field numbers. A value of the wrong type is left out, and so are the parts of
//! OpenAPI that no Kubernetes server publishes (XML, OAuth flows, form parameters).

use serde_json::Value;

/// How a JSON value becomes a field.
#[derive(Clone, Copy)]
enum Type {
    Text,
    Bool,
    Integer,
    Double,
    Message(fn(&Value) -> Vec<u8>),
    /// A field for each item of a list.
    Repeated(&'static Type),
}

use Type::{Bool, Double, Integer, Message, Repeated, Text};

const TEXTS: Type = Repeated(&Text);

/// Encodes a v2 document.
pub fn v2_protobuf(document: &Value) -> Vec<u8> {
    const INFO: Type =
        Message(|info| message(info, &[("title", 1, Text), ("version", 2, Text), ("description", 3, Text)], 7));
    let fields = [
        ("swagger", 1, Text),
        ("info", 2, INFO),
        ("paths", 8, Message(|paths| named(paths, 2, path_item))),
        ("definitions", 9, Message(schemas)),
        ("parameters", 10, Message(|parameters| named(parameters, 1, parameter))),
        ("security", 12, Repeated(&Message(|requirement| named(requirement, 1, |scopes| one(1, TEXTS, scopes))))),
        ("securityDefinitions", 13, Message(|schemes| named(schemes, 1, api_key))),
    ];
    message(document, &fields, 16)
}

fn api_key(scheme: &Value) -> Vec<u8> {
    let fields = [("type", 1, Text), ("name", 2, Text), ("in", 3, Text), ("description", 4, Text)];
    wrap(2, &message(scheme, &fields, 5))
}

fn path_item(item: &Value) -> Vec<u8> {
    let methods = ["get", "put", "post", "delete", "options", "head", "patch"].into_iter().zip(2..);
    let mut fields: Vec<_> = methods.map(|(method, number)| (method, number, Message(operation))).collect();
    fields.push(("parameters", 9, Repeated(&Message(parameters_item))));
    message(item, &fields, 10)
}

fn operation(operation: &Value) -> Vec<u8> {
    let fields = [
        ("tags", 1, TEXTS),
        ("summary", 2, Text),
        ("description", 3, Text),
        ("operationId", 5, Text),
        ("produces", 6, TEXTS),
        ("consumes", 7, TEXTS),
        ("parameters", 8, Repeated(&Message(parameters_item))),
        ("responses", 9, Message(|responses| named(responses, 1, response))),
        ("schemes", 10, TEXTS),
        ("deprecated", 11, Bool),
    ];
    message(operation, &fields, 13)
}

fn response(response: &Value) -> Vec<u8> {
    let fields = [("description", 1, Text), ("schema", 2, Message(|value| wrap(1, &schema(value))))];
    wrap(1, &message(response, &fields, 5))
}

fn parameters_item(item: &Value) -> Vec<u8> {
    match item.get("$ref") {
        Some(reference) => wrap(2, &one(1, Text, reference)),
        None => wrap(1, &parameter(item)),
    }
}

fn parameter(parameter: &Value) -> Vec<u8> {
    // The variant's number, and those of `type`, `uniqueItems` and the extensions in it.
    let (variant, type_number, unique_number, extensions) = match parameter["in"].as_str() {
        Some("body") => {
            let fields = [
                ("description", 1, Text),
                ("name", 2, Text),
                ("in", 3, Text),
                ("required", 4, Bool),
                ("schema", 5, Message(schema)),
            ];
            return wrap(1, &message(parameter, &fields, 6));
        }
        Some("header") => (1, 5, 19, 22),
        Some("path") => (4, 5, 19, 22),
        _ => (3, 6, 20, 23),
    };

    let fields = [
        ("required", 1, Bool),
        ("in", 2, Text),
        ("description", 3, Text),
        ("name", 4, Text),
        ("type", type_number, Text),
        ("format", type_number + 1, Text),
        ("uniqueItems", unique_number, Bool),
    ];
    wrap(2, &wrap(variant, &message(parameter, &fields, extensions)))
}

fn schemas(schemas: &Value) -> Vec<u8> {
    named(schemas, 1, schema)
}

/// Recursion is bounded by the depth limits of the document's sources: stored objects and parsed JSON.
fn schema(value: &Value) -> Vec<u8> {
    const FIELDS: [(&str, u64, Type); 28] = [
        ("$ref", 1, Text),
        ("format", 2, Text),
        ("title", 3, Text),
        ("description", 4, Text),
        ("default", 5, Message(any)),
        ("multipleOf", 6, Double),
        ("maximum", 7, Double),
        ("exclusiveMaximum", 8, Bool),
        ("minimum", 9, Double),
        ("exclusiveMinimum", 10, Bool),
        ("maxLength", 11, Integer),
        ("minLength", 12, Integer),
        ("pattern", 13, Text),
        ("maxItems", 14, Integer),
        ("minItems", 15, Integer),
        ("uniqueItems", 16, Bool),
        ("maxProperties", 17, Integer),
        ("minProperties", 18, Integer),
        ("required", 19, TEXTS),
        ("enum", 20, Repeated(&Message(any))),
        ("additionalProperties", 21, Message(additional_properties)),
        ("type", 22, Message(|name| one(1, Text, name))),
        ("items", 23, Message(|items| wrap(1, &schema(items)))),
        ("allOf", 24, Repeated(&Message(schema))),
        ("properties", 25, Message(schemas)),
        ("readOnly", 27, Bool),
        ("externalDocs", 29, Message(|docs| message(docs, &[("description", 1, Text), ("url", 2, Text)], 3))),
        ("example", 30, Message(any)),
    ];
    message(value, &FIELDS, 31)
}

fn additional_properties(value: &Value) -> Vec<u8> {
    if value.is_boolean() { one(2, Bool, value) } else { wrap(1, &schema(value)) }
}

/// gnostic's `Any` holds YAML. JSON is YAML once the characters that YAML forbids or takes for line breaks are escaped.
fn any(value: &Value) -> Vec<u8> {
    let mut yaml = String::new();
    for character in value.to_string().chars() {
        match character {
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                yaml.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => yaml.push(character),
        }
    }
    wrap(2, yaml.as_bytes())
}

/// A message of `fields`, with the object's `x-` keys as field `extensions`.
fn message(object: &Value, fields: &[(&str, u64, Type)], extensions: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for (key, value) in object.as_object().into_iter().flatten() {
        match fields.iter().find(|(name, ..)| name == key) {
            Some((_, number, kind)) => put(&mut out, *number, *kind, value),
            None if key.starts_with("x-") => put_pair(&mut out, extensions, key, &any(value)),
            None => {}
        }
    }
    out
}

/// A message whose repeated field `number` holds the object's entries as name and value.
fn named(object: &Value, number: u64, encode: fn(&Value) -> Vec<u8>) -> Vec<u8> {
    let mut out = Vec::new();
    for (key, value) in object.as_object().into_iter().flatten() {
        put_pair(&mut out, number, key, &encode(value));
    }
    out
}

/// A message of one field.
fn one(number: u64, kind: Type, value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    put(&mut out, number, kind, value);
    out
}

/// A message of one length-delimited field.
fn wrap(number: u64, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len() + 8);
    put_bytes(&mut out, number, bytes);
    out
}

fn put(out: &mut Vec<u8>, number: u64, kind: Type, value: &Value) {
    match (kind, value) {
        (Text, Value::String(text)) => put_bytes(out, number, text.as_bytes()),
        (Bool, Value::Bool(flag)) => {
            put_varint(out, number << 3);
            put_varint(out, u64::from(*flag));
        }
        (Integer, Value::Number(integer)) => {
            put_varint(out, number << 3);
            put_varint(out, integer.as_i64().unwrap_or(0).cast_unsigned());
        }
        (Double, Value::Number(double)) => {
            put_varint(out, number << 3 | 1);
            out.extend(double.as_f64().unwrap_or(0.0).to_le_bytes());
        }
        (Message(encode), _) => put_bytes(out, number, &encode(value)),
        (Repeated(kind), Value::Array(items)) => {
            for item in items {
                put(out, number, *kind, item);
            }
        }
        _ => {}
    }
}

fn put_pair(out: &mut Vec<u8>, number: u64, name: &str, value: &[u8]) {
    let mut pair = wrap(1, name.as_bytes());
    put_bytes(&mut pair, 2, value);
    put_bytes(out, number, &pair);
}

fn put_bytes(out: &mut Vec<u8>, number: u64, bytes: &[u8]) {
    put_varint(out, number << 3 | 2);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_schema_has_gnostics_field_numbers() {
        let document = json!({"definitions": {"A": {"maxLength": 3, "title": 7, "type": "string", "x-a": true}}});
        let schema = b"\x58\x03\xb2\x01\x08\x0a\x06string\xfa\x01\x0d\x0a\x03x-a\x12\x06\x12\x04true";
        assert_eq!(v2_protobuf(&document), [&b"\x4a\x24\x0a\x22\x0a\x01A\x12\x1d"[..], schema].concat());
    }
}
