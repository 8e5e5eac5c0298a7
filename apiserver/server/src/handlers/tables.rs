//! Tables (`meta.k8s.io` Table), what kubectl prints.

use crate::registry::ServedResource;
use serde_json::Value;
use xebec_apiserver_core::request::Query;
use xebec_apiserver_core::table::{self, IncludeObject, Printer, render};

/// Whether responses can be Tables. Reviews, bindings, evictions and token requests cannot: they are answered, not kept.
pub fn has_table(served: &ServedResource, subresource: &str) -> bool {
    served.api.verbs.contains(&"list") && !matches!(subresource, "binding" | "eviction" | "token")
}

/// The Table of some objects of one kind; `with_columns` is off for all but the first event of a watch.
pub fn table(
    printer: Printer<'_>,
    objects: &[Value],
    metadata: Value,
    version: &str,
    query: &Query,
    with_columns: bool,
) -> Value {
    render(printer, objects, metadata, jiff::Timestamp::now(), (include_object(query), version), with_columns)
}

/// One object's row.
pub fn row(printer: Printer<'_>, object: &Value, version: &str, query: &Query) -> Value {
    table::row(printer, object, jiff::Timestamp::now(), include_object(query), version)
}

/// What the client wants in each row's `object`.
pub fn include_object(query: &Query) -> IncludeObject {
    IncludeObject::parse(query.get("includeObject").unwrap_or_default()).unwrap_or(IncludeObject::Metadata)
}
