//! Tables (`meta.k8s.io` Table), what kubectl prints.

use crate::registry::ServedResource;
use crate::request::include_object;
use xebec_api::Release;
use xebec_apiserver_core::request::Query;
use xebec_apiserver_core::table::{Printer, TableWriter};

/// Whether responses can be Tables. Reviews, bindings, evictions and token requests cannot: they are answered, not kept.
pub fn has_table(served: &ServedResource, subresource: &str) -> bool {
    served.api.verbs.contains(&"list") && !matches!(subresource, "binding" | "eviction" | "token")
}

/// The writer of a Table in this version of meta.k8s.io, with ages as of now.
pub fn writer<'a>(release: Release, printer: Printer<'a>, version: &'a str, query: &Query) -> TableWriter<'a> {
    TableWriter { release, printer, now: jiff::Timestamp::now(), include: include_object(query), version }
}
