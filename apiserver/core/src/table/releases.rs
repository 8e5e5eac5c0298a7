//! The cells that later releases print otherwise.

use serde_json::{Value, json};
use xebec_api::{Release, meta};

/// The index of `Kernel-Version` among a Node's columns.
const KERNEL_COLUMN: usize = 8;
const DEFAULT_INGRESS_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";

/// The cells of an object in `release`, from those in the oldest one.
pub(super) fn revise(release: Release, kind: &str, object: &Value, mut cells: Vec<Value>) -> Vec<Value> {
    match kind {
        "CustomResourceDefinition" if release.is_at_least(37) => return definition(object),
        "IngressClass"
            if release.is_at_least(36) && meta::annotation(object, DEFAULT_INGRESS_CLASS) == Some("true") =>
        {
            add_note(cells.first_mut(), "default");
        }
        "Node" if release.is_at_least(36) => {
            add_note(cells.get_mut(KERNEL_COLUMN), meta::str_at(object, &["status", "nodeInfo", "architecture"]));
        }
        _ => {}
    }
    cells
}

fn add_note(cell: Option<&mut Value>, note: &str) {
    if let Some(Value::String(text)) = cell
        && !note.is_empty()
    {
        *text = format!("{text} ({note})");
    }
}

fn definition(object: &Value) -> Vec<Value> {
    let label = |version: &Value| {
        let mark = if version["storage"] == true { "(storage)" } else { "" };
        format!("{}{mark}", meta::str_at(version, &["name"]))
    };
    let served = meta::list_at(object, &["spec", "versions"]).iter().filter(|version| version["served"] == true);
    let mut versions: Vec<String> = served.map(label).collect();
    versions.sort_unstable();

    let short_names = meta::list_at(object, &["spec", "names", "shortNames"]).iter().filter_map(Value::as_str);
    let conditions = meta::list_at(object, &["status", "conditions"]);
    let is_established = conditions.iter().any(|one| one["type"] == "Established" && one["status"] == "True");

    vec![
        json!(meta::name(object)),
        json!(meta::str_at(object, &["spec", "scope"])),
        json!(versions.join(",")),
        json!(meta::creation_timestamp(object).unwrap_or_default()),
        json!(meta::str_at(object, &["spec", "group"])),
        json!(meta::str_at(object, &["spec", "names", "kind"])),
        json!(short_names.collect::<Vec<_>>().join(",")),
        json!(is_established),
    ]
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::super::{IncludeObject, Printer, TableWriter};
    use super::*;

    /// The object's cell in each column, by its title.
    fn printed(release: Release, group: &str, kind: &str, object: &Value) -> Value {
        let printer = Printer::BuiltIn(group, kind);
        let writer =
            TableWriter { release, printer, now: Timestamp::UNIX_EPOCH, include: IncludeObject::None, version: "v1" };
        let table = writer.table(std::slice::from_ref(object), json!({}), true);

        let columns = meta::list_at(&table, &["columnDefinitions"]);
        let cells = meta::list_at(&table["rows"][0], &["cells"]);
        assert_eq!(columns.len(), cells.len());
        columns.iter().zip(cells).map(|(column, cell)| (meta::str_at(column, &["name"]), cell.clone())).collect()
    }

    #[test]
    fn a_definition_shows_its_scope_and_served_versions_later() {
        let versions =
            json!([{"name": "v2", "served": true}, {"name": "v1", "served": true, "storage": true}, {"name": "v0"}]);
        let object = json!({"metadata": {"name": "widgets.e.com", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"group": "e.com", "scope": "Cluster", "names": {"kind": "Widget", "shortNames": ["w", "wd"]}, "versions": versions},
            "status": {"conditions": [{"type": "Established", "status": "True"}]}});
        let printed = |release| printed(release, "apiextensions.k8s.io", "CustomResourceDefinition", &object);

        assert_eq!(printed(Release::OLDEST)["Scope"], Value::Null);
        assert_eq!(
            printed(Release::NEWEST),
            json!({"Name": "widgets.e.com", "Scope": "Cluster", "Versions": "v1(storage),v2", "Created At": "2026-01-01T00:00:00Z",
                "Group": "e.com", "Kind": "Widget", "ShortNames": "w,wd", "Established": true})
        );
    }

    #[test]
    fn a_nodes_architecture_and_the_default_ingress_class_are_noted_later() {
        let node = json!({"status": {"nodeInfo": {"kernelVersion": "6.1", "architecture": "arm64"}}});
        assert_eq!(printed(Release::OLDEST, "", "Node", &node)["Kernel-Version"], "6.1");
        assert_eq!(printed(Release::NEWEST, "", "Node", &node)["Kernel-Version"], "6.1 (arm64)");

        let class = json!({"metadata": {"name": "a", "annotations": {DEFAULT_INGRESS_CLASS: "true"}}});
        assert_eq!(printed(Release::NEWEST, "networking.k8s.io", "IngressClass", &class)["Name"], "a (default)");
    }
}
