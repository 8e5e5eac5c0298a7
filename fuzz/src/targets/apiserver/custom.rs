//! CRD schemas and their CEL rules. The second part of an input is a custom resource.

use std::sync::Arc;

use anyhow::Result;
use serde_json::{Value, json};
use xebec_api::GroupVersionKind;
use xebec_apiserver_core::{
    custom::Definition,
    registry::{ResourceDescriptor, StatusRule},
};

use super::{Rejection, Stateless, json_part, objects::create, part};
use crate::input::{Input, Part};

pub(super) const CEL: Stateless = Stateless { seeds: cel_seeds, run: evaluate, words: CEL_WORDS, is_text: true };
pub(super) const SCHEMA: Stateless = Stateless {
    seeds: || Ok(vec![with_spec(schema().to_string())]),
    run: |input| define_and_create(json_part(input, 0)?, json_part(input, 1)?),
    words: SCHEMA_WORDS,
    is_text: true,
};

#[rustfmt::skip]
const CEL_WORDS: &[&[u8]] = &[
    b"(", b")", b"[", b"]", b"{", b"}", b",", b".", b"+", b"-", b"*", b"/", b"%", b"!", b"&&", b"||", b"==", b"<",
    b"?1:", b" in ", b"+1", b"+self.name", b"self", b"oldSelf", b"self.items", b"self.labels", b"self.name",
    b"self.count", b".?", b"[?0]", b"''", b"b''", b"1u", b"1.5", b"null", b"true", b"has(", b"dyn(", b"int(",
    b"uint(", b"double(", b"string(", b"timestamp(", b"duration(", b"quantity(", b"url(", b"ip(", b"cidr(",
    b"semver(", b"optional.of(", b".size()", b".all(x,true)", b".map(x,self.items)", b".filter(x,true)", b".sum()",
    b".sort()", b".flatten()", b".join()", b".split('')", b".substring(", b".charAt(", b".indexOf(",
    b".replace('',self.name)", b".format([])", b".matches(", b".findAll(", b".getHours(", b"lists.range(",
    b"\\Q\\E", b"{1000}", b"%.999f", b"\\u",
];
#[rustfmt::skip]
const SCHEMA_WORDS: &[&[u8]] = &[
    b"type", b"object", b"array", b"string", b"integer", b"number", b"boolean", b"properties", b"items",
    b"additionalProperties", b"required", b"default", b"enum", b"nullable", b"format", b"pattern", b"multipleOf",
    b"minimum", b"maximum", b"maxLength", b"maxItems", b"allOf", b"anyOf", b"oneOf", b"not", b"date-time",
    b"duration", b"byte", b"x-kubernetes-list-type", b"set", b"map", b"x-kubernetes-list-map-keys",
    b"x-kubernetes-map-type", b"atomic", b"x-kubernetes-int-or-string", b"x-kubernetes-preserve-unknown-fields",
    b"x-kubernetes-embedded-resource", b"x-kubernetes-validations", b"rule", b"messageExpression", b"fieldPath",
    b"(", b")", b"*", b"{1000}", b"\\Q\\E",
];

const RULES: [&str; 6] = [
    "self.count + 1 > 0 && self.count / 2 <= 10 || self.count % 2 == -1",
    "self.items.all(i, i.port > 0) && self.items.map(i, i.port).sum() < 1000",
    "self.name.matches('^[a-z]+$') && self.name.substring(1, 2).upperAscii() + 'x' != ''",
    "has(self.labels) && self.labels.exists(k, self.labels[k] == 'b') ? self.?name.orValue('') != '' : false",
    "timestamp('2026-01-01T00:00:00Z') + duration('1h') > timestamp('2026-01-01T00:00:00Z') && quantity('1Gi').isInteger()",
    "self.count >= oldSelf.count",
];

/// The schema of `spec`.
fn schema() -> Value {
    let item = json!({"type": "object", "required": ["port"], "properties": {"port": {"type": "integer"}}});
    json!({"type": "object", "required": ["name"], "properties": {
        "name": {"type": "string", "maxLength": 20, "pattern": "^[a-z]+$"},
        "count": {"type": "integer", "default": 1, "minimum": 0, "multipleOf": 1},
        "size": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]},
        "since": {"type": "string", "format": "date-time", "nullable": true},
        "labels": {"type": "object", "maxProperties": 10, "additionalProperties": {"type": "string", "maxLength": 20}},
        "items": {"type": "array", "maxItems": 10, "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port"]},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
        "x-kubernetes-validations": [{"rule": "self.count < 100", "messageExpression": "'too many in ' + self.name"}]})
}

fn with_spec(first: impl Into<Vec<u8>>) -> Input {
    let spec = json!({"name": "web", "size": "5%", "since": "2026-01-01T00:00:00Z", "labels": {"a": "b"},
        "items": [{"port": 80}, {"port": 443}], "free": {"a": [1.5, null]}});
    Input { parts: vec![Part::new(0, first), Part::new(0, spec.to_string())] }
}

fn cel_seeds() -> Result<Vec<Input>> {
    Ok(RULES.map(with_spec).into())
}

fn evaluate(input: &Input) -> Result<(), Rejection> {
    let mut schema = schema();
    schema["x-kubernetes-validations"] =
        json!([{"rule": String::from_utf8_lossy(part(input, 0)), "message": "failed"}]);
    define_and_create(schema, json_part(input, 1)?)
}

/// Creates a CRD whose `spec` has this schema, then creates and updates a custom resource with this `spec`.
fn define_and_create(schema: Value, spec: Value) -> Result<(), Rejection> {
    let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
    let mut version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    version["schema"]["openAPIV3Schema"]["properties"]["spec"] = schema;
    let mut crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced", "names": names}});
    crd["spec"]["versions"] = Value::Array(vec![version]);
    let gvk = GroupVersionKind::new("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let crds = ResourceDescriptor::new(gvk, "customresourcedefinitions", false, StatusRule::Subresource);
    let mut crd = create(&crds, crds.decode_object(crd).map_err(Rejection::of)?.value)?;
    crd["status"] = json!({"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]});

    let definition = Definition::parse(&crd);
    let kind = definition.kinds.first().expect("an accepted CRD with a served version has a kind");
    let widgets = ResourceDescriptor::custom(Arc::clone(kind));
    let mut widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}});
    widget["spec"] = spec;
    let stored = create(&widgets, widgets.decode_object(widget).map_err(Rejection::of)?.value)?;
    // Transition rules run on updates only.
    kind.validate(&stored, Some(&stored), "").first().map_or(Ok(()), |error| Err(Rejection::of(error)))
}
