//! Tables, as `kubectl get` shows them (KEP-555; kubernetes `pkg/printers/internalversion/printers.go`).

mod cells;
mod columns;
mod default_class;
mod detail;
mod extension;
mod pod;
mod releases;
#[cfg(test)]
mod row_tests;

use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_api::{Release, meta};

use crate::conversion::Conversion;
use crate::custom;

pub use crate::age::{human_duration, since};
pub use default_class::DefaultClass;

/// One column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column {
    /// Title.
    pub name: &'static str,
    /// `string`, `integer`, `boolean`, `date`.
    pub kind: &'static str,
    /// `name` for the name column.
    pub format: &'static str,
    /// 0 always, 1 with `-o wide`.
    pub priority: u8,
}

/// What the rows' `object` holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IncludeObject {
    /// Only metadata: the default.
    #[default]
    Metadata,
    /// The whole object.
    Object,
    /// Nothing.
    None,
}

impl IncludeObject {
    /// Reads the `includeObject` parameter; `None` for unknown values.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "Metadata" => Some(Self::Metadata),
            "Object" => Some(Self::Object),
            "None" => Some(Self::None),
            _ => None,
        }
    }
}

/// The table printer of a kind.
#[derive(Clone, Copy, Debug)]
pub enum Printer<'a> {
    /// A built-in kind, by group and kind.
    BuiltIn(&'a str, &'a str),
    /// A CRD's additional printer columns.
    Custom(&'a [custom::Column]),
}

impl Printer<'_> {
    fn definitions(self, release: Release) -> Vec<Value> {
        let define = |(column, description): &(Column, String)| {
            json!({"name": column.name, "type": column.kind, "format": column.format, "description": description,
                "priority": column.priority})
        };
        match self {
            Self::BuiltIn(_, kind) => columns::of(release, kind).iter().map(define).collect(),
            Self::Custom(own) => {
                std::iter::once(define(columns::name())).chain(own.iter().map(custom::Column::definition)).collect()
            }
        }
    }

    fn cells(self, release: Release, object: &Value, now: Timestamp) -> Vec<Value> {
        match self {
            Self::BuiltIn(group, kind) => releases::revise(release, kind, object, cells(group, kind, object, now)),
            Self::Custom(columns) => {
                let name = Value::from(meta::name(object));
                std::iter::once(name).chain(columns.iter().map(|column| column.cell(object, now))).collect()
            }
        }
    }
}

/// The columns of a built-in kind. Kinds of one name have the same columns in every group.
pub fn columns(_group: &str, kind: &str) -> Vec<Column> {
    columns::of(Release::OLDEST, kind).iter().map(|(column, _)| *column).collect()
}

/// The cells of one object, as many as its kind has columns.
pub fn cells(group: &str, kind: &str, object: &Value, now: Timestamp) -> Vec<Value> {
    let stored_as = match (group, meta::api_version(object)) {
        ("events.k8s.io", _) => Conversion::Event,
        ("autoscaling", "autoscaling/v1") if kind == "HorizontalPodAutoscaler" => Conversion::AutoscalerV1,
        _ => return cells::of(group, kind, object, now),
    };
    let mut stored = object.clone();
    stored_as.store(&mut stored);
    cells::of(group, kind, &stored, now)
}

/// One row of a table, in the oldest release.
pub fn row(printer: Printer<'_>, object: &Value, now: Timestamp, include: IncludeObject, version: &str) -> Value {
    TableWriter { release: Release::OLDEST, printer, now, include, version }.row(object)
}

/// What the parts of one Table have in common.
#[derive(Clone, Copy, Debug)]
pub struct TableWriter<'a> {
    /// The cluster's release.
    pub release: Release,
    /// The objects' kind.
    pub printer: Printer<'a>,
    /// The time from which ages count.
    pub now: Timestamp,
    /// What each row holds of its object.
    pub include: IncludeObject,
    /// The version of meta.k8s.io.
    pub version: &'a str,
}

impl TableWriter<'_> {
    /// One row.
    pub fn row(self, object: &Value) -> Value {
        let Self { release, printer, now, include, version } = self;
        let mut row = json!({"cells": printer.cells(release, object, now)});
        if matches!(printer, Printer::BuiltIn("", "Pod")) {
            let conditions = pod::row_conditions(object);
            if !conditions.is_empty() {
                row["conditions"] = conditions.into();
            }
        }

        row["object"] = match include {
            IncludeObject::None => Value::Null,
            IncludeObject::Object => object.clone(),
            IncludeObject::Metadata => partial_metadata(object, version),
        };
        row
    }

    /// A whole Table, as [`render`] describes it.
    pub fn table(self, objects: &[Value], list_metadata: Value, with_columns: bool) -> Value {
        let rows: Vec<Value> = objects.iter().map(|object| self.row(object)).collect();
        let columns = if with_columns { Value::from(self.printer.definitions(self.release)) } else { Value::Null };
        json!({
            "kind": "Table",
            "apiVersion": format!("meta.k8s.io/{}", self.version),
            "metadata": list_metadata,
            "columnDefinitions": columns,
            "rows": rows,
        })
    }
}

/// An object reduced to its metadata; `version` is that of meta.k8s.io.
pub fn partial_metadata(object: &Value, version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": object.get("metadata").cloned().unwrap_or(json!({})),
    })
}

/// A whole Table, in the oldest release. `list_metadata` carries resourceVersion and continue token; `with_columns` is false for all but the
/// first event of a watch.
pub fn render(
    printer: Printer<'_>,
    objects: &[Value],
    list_metadata: Value,
    now: Timestamp,
    (include, version): (IncludeObject, &str),
    with_columns: bool,
) -> Value {
    TableWriter { release: Release::OLDEST, printer, now, include, version }.table(objects, list_metadata, with_columns)
}

/// A Table of one object: its list metadata is the object's resourceVersion.
pub fn render_one(
    group: &str,
    kind: &str,
    object: &Value,
    now: Timestamp,
    include: IncludeObject,
    version: &str,
) -> Value {
    let metadata = json!({"resourceVersion": meta::resource_version(object)});
    render(Printer::BuiltIn(group, kind), std::slice::from_ref(object), metadata, now, (include, version), true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_as_many_cells_as_columns() {
        let now = Timestamp::UNIX_EPOCH;
        for (group, kind) in xebec_api::resource::resources().iter().map(|one| (one.group, one.kind)) {
            let object = json!({"metadata": {"name": "x"}});
            let columns = columns(group, kind);
            let cells = cells(group, kind, &object, now);
            assert_eq!(columns.len(), cells.len(), "{group}/{kind}");
            assert!(columns.iter().any(|c| c.name == "Name"), "{group}/{kind}");
        }
        assert_eq!(cells("e.com", "Widget", &json!({"metadata": {"name": "w"}}), now)[0], json!("w"));
    }

    #[test]
    fn tables_carry_metadata_of_their_objects() {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c", "resourceVersion": "7"}, "data": {"a": "b"}});
        let table = render_one("", "ConfigMap", &object, Timestamp::UNIX_EPOCH, IncludeObject::Metadata, "v1");
        assert_eq!(table["metadata"]["resourceVersion"], json!("7"));
        assert_eq!(table["rows"][0]["cells"][1], json!(1));
        assert_eq!(table["rows"][0]["object"]["kind"], json!("PartialObjectMetadata"));
        assert_eq!(table["columnDefinitions"][0]["name"], json!("Name"));
    }
}
