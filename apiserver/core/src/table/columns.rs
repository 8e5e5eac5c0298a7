//! The columns of the built-in kinds, from `columns.txt`, whose header explains the format.

use std::collections::HashMap;
use std::sync::LazyLock;

use xebec_api::Release;
use xebec_api::schema::built_in_schema;

use super::Column;
use crate::openapi::Descriptions;

/// The entry of every kind without columns of its own.
const OTHER_KINDS: &str = "*";

/// By kind: `Y` of the first `1.Y` that has the columns, and each of them with its description.
type Columns = HashMap<&'static str, (u32, Vec<(Column, String)>)>;

static COLUMNS: LazyLock<Columns> = LazyLock::new(|| parse(include_str!("columns.txt")));

pub(super) fn of(release: Release, kind: &str) -> &'static [(Column, String)] {
    let own = COLUMNS.get(kind).filter(|(since_minor, _)| release.is_at_least(*since_minor));
    &own.unwrap_or_else(|| &COLUMNS[OTHER_KINDS]).1
}

/// The first column of a custom resource.
pub(super) fn name() -> &'static (Column, String) {
    &of(Release::OLDEST, OTHER_KINDS)[0]
}

fn parse(text: &'static str) -> Columns {
    let descriptions = Descriptions::load();
    let mut columns = Columns::new();
    let mut kind = "";
    let mut since_minor = 0;
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix("  ") {
            Some(line) => {
                let (_, own) = columns.entry(kind).or_insert_with(|| (since_minor, Vec::new()));
                own.push(column(line, &descriptions));
            }
            None => {
                let (name, since) = line.split_once(" since=").unwrap_or((line, "0"));
                kind = name;
                since_minor = since.parse().expect("the embedded columns are well-formed, as a test shows");
            }
        }
    }
    columns
}

fn column(line: &'static str, descriptions: &Descriptions) -> (Column, String) {
    let line = match line {
        "Name" => "Name | name | =meta.v1.ObjectMeta.name",
        "Age" => "Age | | =meta.v1.ObjectMeta.creationTimestamp",
        other => other,
    };

    let mut parts = line.splitn(3, '|').map(str::trim);
    let [name, flags, description] = std::array::from_fn(|_| parts.next().unwrap_or(""));
    let flag = |known: &[&str]| flags.split(' ').find(|flag| known.contains(flag));
    let column = Column {
        name,
        kind: flag(&["integer", "boolean", "date"]).unwrap_or("string"),
        format: flag(&["name"]).unwrap_or(""),
        priority: flag(&["wide"]).is_some().into(),
    };

    let description = match description.strip_prefix('=').and_then(|path| path.rsplit_once('.')) {
        Some((ty, field)) => descriptions.of_field(&built_in_schema().openapi_name(ty), field),
        None => description,
    };
    (column, description.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_served_and_every_reference_names_a_described_field() {
        let served: Vec<&str> = xebec_api::resource::resources().iter().map(|resource| resource.kind).collect();
        for (kind, (_, columns)) in COLUMNS.iter() {
            assert!(served.contains(kind) || [OTHER_KINDS, "Scale"].contains(kind), "{kind}");
            for (column, description) in columns {
                // Upstream describes this one column with an empty text.
                assert_eq!(description.is_empty(), column.name == "Handler", "{kind} {}", column.name);
            }
        }
    }
}
