//! In a list of StorageClasses, only the one that new claims get is shown as the default.

use serde_json::Value;
use xebec_api::meta;

use super::Printer;
use crate::storage_class::{DEFAULT_CLASS_ANNOTATIONS, effective_default};

/// The effective default among the objects of one list.
pub struct DefaultClass(Option<String>);

impl DefaultClass {
    /// Reads `objects` only if they are StorageClasses.
    pub fn among(printer: Printer<'_>, objects: impl Iterator<Item = Value>) -> Self {
        if !matches!(printer, Printer::BuiltIn("storage.k8s.io", "StorageClass")) {
            return Self(None);
        }

        let classes: Vec<Value> = objects.collect();
        Self(effective_default(classes.iter(), &DEFAULT_CLASS_ANNOTATIONS).map(str::to_owned))
    }

    /// The row of `object`, without the mark of a default that another class overrides.
    pub fn correct(&self, object: &Value, mut row: Value) -> Value {
        if let Some(effective) = &self.0
            && effective.as_str() != meta::name(object)
        {
            row["cells"][0] = meta::name(object).into();
        }
        row
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;

    use super::super::{IncludeObject, row};
    use super::*;

    #[test]
    fn only_the_newest_of_two_default_classes_is_shown_as_the_default() {
        let printer = Printer::BuiltIn("storage.k8s.io", "StorageClass");
        let classes = [("new", "2026-02-01T00:00:00Z"), ("old", "2026-01-01T00:00:00Z")].map(|(name, created)| {
            let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
            json!({"metadata": {"name": name, "creationTimestamp": created, "annotations": annotations}})
        });

        let default = DefaultClass::among(printer, classes.iter().cloned());
        let names = classes.map(|class| {
            let alone = row(printer, &class, Timestamp::UNIX_EPOCH, IncludeObject::None, "v1");
            default.correct(&class, alone)["cells"][0].clone()
        });

        assert_eq!(names, [json!("new (default)"), json!("old")]);
    }
}
