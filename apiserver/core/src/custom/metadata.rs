//! The metadata of custom resources, which is an ObjectMeta whatever the schema says (apiextensions-apiserver
//! `pkg/apiserver/schema/objectmeta`).

use serde_json::Value;
use xebec_api::codec::{self, Budget, StrictError};
use xebec_api::{GroupVersionKind, field::Path};

use super::limits::{ERRORS_MAX, path_key};
use super::schema::Schema;

/// Coerces `metadata` to an ObjectMeta. `at` is the path of the object.
///
/// # Errors
/// Returns Go's error message if a field has the wrong type.
pub(super) fn coerce(
    object: &mut Value,
    at: &Path,
    unknown: &mut Vec<StrictError>,
    budget: &Budget<'_>,
) -> Result<(), codec::Error> {
    let Some(metadata) = object.get_mut("metadata").filter(|metadata| !metadata.is_null()) else { return Ok(()) };

    // The one kind that is nothing but metadata.
    let gvk = GroupVersionKind::new("meta.k8s.io", "v1", "PartialObjectMetadata");
    let partial = Value::from_iter([("metadata", metadata.take())]);
    let mut decoded = codec::decode_owned_within(&gvk, partial, budget)?;

    let placed = |path: String| at.child(&path).as_str().to_owned();
    unknown.extend(decoded.strict.into_iter().take(ERRORS_MAX.saturating_sub(unknown.len())).map(
        |error| match error {
            StrictError::UnknownField(path) => StrictError::UnknownField(placed(path)),
            StrictError::DuplicateField(path) => StrictError::DuplicateField(placed(path)),
        },
    ));

    let mut metadata = decoded.value["metadata"].take();
    if let Some(map) = metadata.as_object_mut() {
        map.retain(|_, value| !value.is_null());
    }
    object["metadata"] = metadata;
    Ok(())
}

/// Coerces the metadata of all embedded resources.
///
/// # Errors
/// As [`coerce`].
pub(super) fn coerce_embedded(
    value: &mut Value,
    schema: &Schema,
    at: &Path,
    unknown: &mut Vec<StrictError>,
    budget: &Budget<'_>,
) -> Result<(), codec::Error> {
    if !schema.has_embedded {
        return Ok(());
    }
    if schema.embedded && value.is_object() {
        coerce(value, at, unknown, budget)?;
    }

    match value {
        Value::Object(map) => {
            for (key, value) in map {
                let Some(below) = schema.field(key) else { continue };
                coerce_embedded(value, below, &at.child(path_key(key)), unknown, budget)?;
            }
        }
        Value::Array(items) => {
            let Some(below) = &schema.items else { return Ok(()) };
            for (index, item) in items.iter_mut().enumerate() {
                coerce_embedded(item, below, &at.index(index), unknown, budget)?;
            }
        }
        _ => {}
    }
    Ok(())
}
