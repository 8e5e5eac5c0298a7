//! JSON patch and JSON merge patch.

use json_patch::{AddOperation, PatchOperation};
use serde_json::{Map, Value};

use super::{JSON_PATCH_OPERATIONS_MAX, PatchError};
use crate::limits::{BODY_BYTES_MAX, BODY_MAPS_MAX, Extent, STORED_DEPTH_MAX};

/// Bytes that the `copy` and `move` operations of one patch may carry in all (upstream's `JSONPatchMaxCopyBytes`).
const COPIED_BYTES_MAX: usize = BODY_BYTES_MAX;

/// Applies a JSON patch (RFC 6902): all operations or none. As in upstream's library, `replace` adds a map's missing
/// key, and `test` takes a missing key for `null`.
///
/// # Errors
/// When the patch is no list of operations, has too many, does not fit the object, or makes it too large or too deep.
pub fn json_patch(object: &Value, patch: &Value) -> Result<Value, PatchError> {
    let count = patch.as_array().map_or(0, Vec::len);
    if count > JSON_PATCH_OPERATIONS_MAX {
        return Err(PatchError::TooManyOperations(count));
    }
    let Some(operations) = patch.as_array().filter(|operations| operations.iter().all(Value::is_object)) else {
        return Err(PatchError::Malformed("error decoding patch: a JSON patch must be a list of operations".into()));
    };

    let mut patched = object.clone();
    let mut copied = Extent::default();
    for operation in operations {
        let operation = read_operation(operation, &patched)?;
        // Checked before each operation: one `copy` can double the object, or its depth.
        check_growth(&patched, &operation, &mut copied)?;

        let operation = match operation {
            PatchOperation::Replace(replace) if is_missing_key(&patched, replace.path.as_str()) => {
                PatchOperation::Add(AddOperation { path: replace.path, value: replace.value })
            }
            PatchOperation::Test(test) if test.value.is_null() && is_missing_key(&patched, test.path.as_str()) => {
                continue;
            }
            other => other,
        };
        json_patch::patch_unsafe(&mut patched, &[operation]).map_err(|e| PatchError::DoesNotApply(e.to_string()))?;
    }
    Ok(patched)
}

/// An operation whose paths may end in a negative index, which counts from the end of its list.
fn read_operation(operation: &Value, object: &Value) -> Result<PatchOperation, PatchError> {
    let mut operation = operation.clone();
    let inserts = matches!(operation["op"].as_str(), Some("add" | "copy" | "move"));
    for member in ["path", "from"] {
        let resolved = operation[member].as_str().and_then(|path| {
            let (list, back) = path.rsplit_once("/-")?;
            let places = object.pointer(list)?.as_array()?.len() + usize::from(inserts && member == "path");
            Some(format!("{list}/{}", places.checked_sub(back.parse().ok()?)?))
        });
        if let Some(path) = resolved {
            operation[member] = path.into();
        }
    }

    // The value bypasses serde, which would interpret a key that serde_json reserves for itself.
    let value = operation.get_mut("value").map(Value::take).unwrap_or_default();
    let mut read = serde_json::from_value(operation).map_err(|error| PatchError::DoesNotApply(error.to_string()))?;
    match &mut read {
        PatchOperation::Add(add) => add.value = value,
        PatchOperation::Replace(replace) => replace.value = value,
        PatchOperation::Test(test) => test.value = value,
        PatchOperation::Remove(_) | PatchOperation::Move(_) | PatchOperation::Copy(_) => {}
    }
    Ok(read)
}

fn is_missing_key(object: &Value, path: &str) -> bool {
    let parent = path.rsplit_once('/').and_then(|(parent, _)| object.pointer(parent));
    parent.is_some_and(Value::is_object) && object.pointer(path).is_none()
}

fn check_growth(object: &Value, operation: &PatchOperation, copied: &mut Extent) -> Result<(), PatchError> {
    let mut carried = |from: &str| {
        let extent = object.pointer(from).map(Extent::of).unwrap_or_default();
        copied.bytes += extent.bytes;
        copied.census.maps += extent.census.maps;
        extent
    };
    let placed = match operation {
        PatchOperation::Add(add) => Extent::of(&add.value),
        PatchOperation::Replace(replace) => Extent::of(&replace.value),
        PatchOperation::Copy(copy) => carried(copy.from.as_str()),
        PatchOperation::Move(moved) => carried(moved.from.as_str()),
        PatchOperation::Remove(_) | PatchOperation::Test(_) => return Ok(()),
    };

    if copied.bytes > COPIED_BYTES_MAX {
        return Err(PatchError::LimitExceeded(format!("{COPIED_BYTES_MAX} copied bytes")));
    }
    if copied.census.maps > BODY_MAPS_MAX {
        return Err(PatchError::LimitExceeded(format!("{BODY_MAPS_MAX} copied maps")));
    }
    if operation.path().count() + placed.depth > STORED_DEPTH_MAX {
        return Err(PatchError::LimitExceeded(format!("{STORED_DEPTH_MAX} levels of nesting depth")));
    }
    Ok(())
}

/// Applies a JSON merge patch (RFC 7396).
///
/// # Errors
/// When the patch is not an object.
pub fn merge_patch(object: &Value, patch: &Value) -> Result<Value, PatchError> {
    merge_patch_owned(object.clone(), patch)
}

/// [`merge_patch`] without a copy of the object.
///
/// # Errors
/// As [`merge_patch`].
pub fn merge_patch_owned(mut object: Value, patch: &Value) -> Result<Value, PatchError> {
    if !patch.is_object() {
        return Err(PatchError::Malformed("error decoding patch: a merge patch must be an object".into()));
    }
    merge(&mut object, patch);
    Ok(object)
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *target = patch.clone();
        // Unlike the RFC, upstream also reads a null field in a list's item as an absent one.
        return xebec_yaml::drop_null_fields(target);
    };

    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Value::Object(map) = target else { return };
    for (key, value) in patch {
        if value.is_null() {
            map.remove(key);
        } else {
            merge(map.entry(key.as_str()).or_insert(Value::Null), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn merge_patches_follow_the_rfc() {
        // The examples of RFC 7396, appendix A, that concern objects.
        for (object, patch, expected) in [
            (json!({"a": "b"}), json!({"a": "c"}), json!({"a": "c"})),
            (json!({"a": "b", "b": "c"}), json!({"a": null}), json!({"b": "c"})),
            (json!({"a": {"b": "c"}}), json!({"a": {"b": "d", "c": null}}), json!({"a": {"b": "d"}})),
            (json!({"a": [{"b": "c"}]}), json!({"a": [1]}), json!({"a": [1]})),
            (json!({}), json!({"a": {"bb": {"ccc": null}}}), json!({"a": {"bb": {}}})),
        ] {
            assert_eq!(merge_patch(&object, &patch), Ok(expected));
        }
        assert!(merge_patch(&json!({}), &json!([])).is_err());
    }

    #[test]
    fn a_merge_patch_stores_no_null_field_in_a_list() {
        let patched = merge_patch(&json!({}), &json!({"a": [{"b": null, "c": 1}, null]}));
        assert_eq!(patched, Ok(json!({"a": [{"c": 1}, null]})));
    }

    #[test]
    fn a_missing_key_is_replaced_and_tests_as_null() {
        let object = json!({"list": []});
        let replace = |path: &str| json_patch(&object, &json!([{"op": "replace", "path": path, "value": 1}]));
        assert_eq!(replace("/a"), Ok(json!({"list": [], "a": 1})));
        assert!(replace("/a/b").is_err() && replace("/list/0").is_err());
        let test = |value: Value| json_patch(&object, &json!([{"op": "test", "path": "/a", "value": value}]));
        assert!(test(Value::Null).is_ok() && test(json!(1)).is_err());
    }

    #[test]
    fn copies_grow_neither_size_nor_depth_without_limit() {
        let doubling = vec![json!({"op": "copy", "from": "/x", "path": "/x/-"}); 64];
        let grown = json_patch(&json!({"x": ["x".repeat(1000)]}), &doubling.into());
        assert_eq!(grown, Err(PatchError::LimitExceeded("3145728 copied bytes".into())));
        let deepening = (0..16).map(|n| json!({"op": "copy", "from": "/a", "path": "/a".repeat((1 << n) + 1)}));
        let deepened = json_patch(&json!({"a": {}}), &deepening.collect());
        assert_eq!(deepened, Err(PatchError::LimitExceeded("112 levels of nesting depth".into())));
    }

    #[test]
    fn json_patches_apply_wholly_or_not_at_all() {
        let object = json!({"a": 1});
        assert_eq!(json_patch(&object, &json!([{"op": "add", "path": "/b", "value": 2}])), Ok(json!({"a": 1, "b": 2})));
        let failing = json!([{"op": "remove", "path": "/a"}, {"op": "test", "path": "/a", "value": 1}]);
        assert!(matches!(json_patch(&object, &failing), Err(PatchError::DoesNotApply(_))));
        assert!(matches!(json_patch(&object, &json!({"op": "add"})), Err(PatchError::Malformed(_))));
        let many = Value::Array(vec![json!({"op": "test", "path": "/a", "value": 1}); JSON_PATCH_OPERATIONS_MAX + 1]);
        assert_eq!(json_patch(&object, &many), Err(PatchError::TooManyOperations(JSON_PATCH_OPERATIONS_MAX + 1)));
    }

    #[test]
    fn a_value_keeps_the_key_that_serde_json_reserves() {
        let value = json!({"$serde_json::private::RawValue": "[1]"});
        let patch = ["add", "replace", "test"].map(|op| json!({"op": op, "path": "/a", "value": value}));

        assert_eq!(json_patch(&json!({}), &json!(patch)).unwrap(), json!({"a": value}));
    }
}
