//! Hides a Secret's values, and leaves the names of its keys.
//!
//! Only what is listed here is shown. Annotations are not: kubectl, kapp and others copy a whole manifest into one, and some
//! tools a hash of the values. Not even a value's size is told.

use crate::ObjectRef;
use crate::documents::{FieldDifference, FieldPath, FieldValue, PathStep};
use serde_json::Value;

/// What stands for a hidden value. It is no base64, so a redacted Secret cannot be applied by mistake.
pub const HIDDEN: &str = "(hidden)";

const SHOWN_FIELDS: [&str; 4] = ["apiVersion", "kind", "type", "immutable"];
const HIDDEN_METADATA: [&str; 2] = ["annotations", "managedFields"];

fn is_secret(object: &ObjectRef) -> bool {
    object.is("", "secrets")
}

fn is_shown(path: &FieldPath) -> bool {
    match &path.0[..] {
        [PathStep::Field(first), PathStep::Field(second), ..] if first == "metadata" => {
            !HIDDEN_METADATA.contains(&second.as_str())
        }
        [PathStep::Field(first), ..] => SHOWN_FIELDS.contains(&first.as_str()),
        _ => false,
    }
}

/// Hides the values in a Secret's differences. It stays visible that a key was added, changed or removed.
pub fn redact_differences(object: &ObjectRef, differences: &mut [FieldDifference]) {
    if !is_secret(object) {
        return;
    }

    for difference in differences.iter_mut().filter(|difference| !is_shown(&difference.path)) {
        for side in [&mut difference.before, &mut difference.after] {
            if *side != FieldValue::Absent {
                *side = FieldValue::Hidden;
            }
        }
    }
}

/// Replaces a Secret's values and annotations with [`HIDDEN`], and removes its `managedFields`.
pub fn redact_object(object: &ObjectRef, value: &mut Value) {
    if !is_secret(object) {
        return;
    }
    let Value::Object(fields) = value else { return hide(value) };

    for (name, field) in fields {
        match field {
            Value::Object(metadata) if name == "metadata" => {
                metadata.remove("managedFields");
                if let Some(annotations) = metadata.get_mut("annotations") {
                    hide(annotations);
                }
            }
            _ if SHOWN_FIELDS.contains(&name.as_str()) => {}
            _ => hide(field),
        }
    }
}

/// A map keeps its keys.
fn hide(value: &mut Value) {
    match value {
        Value::Object(map) => map.values_mut().for_each(|value| *value = HIDDEN.into()),
        _ => *value = HIDDEN.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Scope, differences};
    use serde_json::json;

    fn object(resource: &str) -> ObjectRef {
        ObjectRef { resource: resource.into(), ..ObjectRef::default() }
    }

    /// Every value that must be hidden is `value`.
    fn secret(value: &str, tier: &str) -> Value {
        json!({
            "metadata": {
                "labels": {"tier": tier},
                "annotations": {"kubectl.kubernetes.io/last-applied-configuration": value, "copy": value},
                "managedFields": [{"manager": "a", "operation": "Update", "fieldsV1": value}],
            },
            "type": "Opaque",
            "data": {"password": value},
            "stringData": {"token": value},
            "later": [value],
        })
    }

    fn redacted(before: &Value, after: &Value) -> Vec<FieldDifference> {
        let mut found = differences(before, after, Scope { status: true, managed_fields: true });
        redact_differences(&object("secrets"), &mut found);
        found
    }

    #[test]
    fn a_difference_says_which_key_changed_and_not_to_what() {
        let found = redacted(&secret("s3cret-old", "a"), &secret("s3cret-new", "b"));
        assert!(!serde_json::to_string(&found).unwrap().contains("s3cret"));

        let after = |path: &str| &found.iter().find(|it| it.path.to_string() == path).unwrap().after;
        assert_eq!(*after("data.password"), FieldValue::Hidden);
        assert_eq!(*after("metadata.labels.tier"), FieldValue::Value("b".into()));
    }

    #[test]
    fn the_first_key_is_named_and_was_absent() {
        let found = redacted(&json!({}), &json!({"data": {"password": "s3cret"}}));
        let expected = json!([{"path": ["data", "password"], "before": "absent", "after": "hidden"}]);
        assert_eq!(json!(found), expected);
    }

    #[test]
    fn neither_a_size_nor_a_larger_part_is_shown() {
        for path in [json!([]), json!(["metadata"]), json!(["data"]), json!(["metadata", "annotations"])] {
            let difference = json!({"path": path, "before": {"tooLarge": 70000}, "after": {"value": "s3cret"}});
            let mut found = [serde_json::from_value::<FieldDifference>(difference).unwrap()];

            redact_differences(&object("secrets"), &mut found);
            assert_eq!((&found[0].before, &found[0].after), (&FieldValue::Hidden, &FieldValue::Hidden), "{path}");
        }
    }

    #[test]
    fn a_secret_keeps_its_keys_and_another_object_everything() {
        let mut value = secret("s3cret", "a");
        redact_object(&object("configmaps"), &mut value);
        assert_eq!(value, secret("s3cret", "a"));

        redact_object(&object("secrets"), &mut value);
        assert!(!value.to_string().contains("s3cret"));
        assert_eq!((&value["data"], &value["type"]), (&json!({"password": HIDDEN}), &json!("Opaque")));
    }
}
