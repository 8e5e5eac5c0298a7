//! Limits on the objects that clients send, and on those that patches, defaults and admission make of them.
//!
//! Everything that walks an object recurses. These limits keep that within a thread's stack, and keep what is stored
//! readable by clients whose JSON parsers stop at 128 levels, even inside a list or a Table.

use serde_json::Value;
use xebec_api::Status;
use xebec_api::codec::{self, Budget, Census};

/// Deepest nesting of an object, in levels of maps and lists, its `managedFields` not counted.
pub const OBJECT_DEPTH_MAX: usize = 100;
/// Deepest nesting of an object with its `managedFields`, which mirror it a few levels further down.
pub const STORED_DEPTH_MAX: usize = 112;
/// Largest request body, and largest result of a patch or mutation, in bytes of JSON (upstream's `MaxRequestBodyBytes`).
pub const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Longest name of any object. Escaped in a path, or in a continue token, it must fit into a URL of 64 KiB.
pub const NAME_BYTES_MAX: usize = 4096;
/// Maps in a request body.
pub const BODY_MAPS_MAX: usize = Budget::BODY.maps;
/// Values in a request body.
pub const BODY_VALUES_MAX: usize = Budget::BODY.values;
/// Bytes that a decoded map takes at least, and any other value.
const MAP_BYTES: usize = 640;
const VALUE_BYTES: usize = 64;
/// Copies of an object that a write holds at its peak: sent, stored, patched, admitted, encoded, tracked.
const COPIES: usize = 6;

/// Parses JSON that came inside a string, such as an annotation, within the limits of a body.
pub(crate) fn parse_embedded_json(json: impl AsRef<[u8]>) -> Result<Value, codec::Error> {
    Ok(codec::decode_untyped_within(json.as_ref(), &Budget::new(Budget::BODY))?.value)
}

pub fn check_counts(census: Census, factor: usize) -> Result<(), Status> {
    for (count, limit, what) in [(census.maps, BODY_MAPS_MAX, "maps"), (census.values, BODY_VALUES_MAX, "values")] {
        if count > limit * factor {
            let why = format!("the object exceeds the limit of {} {what}", limit * factor);
            return Err(Status::request_entity_too_large(&why));
        }
    }
    Ok(())
}

/// The depth and approximate size of a JSON value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// Levels of maps and lists; 0 for a scalar.
    pub depth: usize,
    /// Bytes of its JSON text, with escapes and numbers estimated low.
    pub bytes: usize,
    /// Its maps that are not empty, and all its values.
    pub census: Census,
}

impl Extent {
    /// The memory that a write of such an object takes at its peak, estimated.
    pub fn write_memory_bytes(&self) -> usize {
        COPIES * (self.bytes + self.census.maps * MAP_BYTES + self.census.values * VALUE_BYTES)
    }

    /// Measures a value without recursion, so that its depth need not be known to be safe.
    pub fn of(value: &Value) -> Self {
        let mut extent = Self::default();
        let mut pending = vec![(value, 0)];
        while let Some((value, above)) = pending.pop() {
            extent.census.values += 1;
            match value {
                Value::Object(map) => {
                    extent.census.maps += usize::from(!map.is_empty());
                    extent.bytes += 2 + map.keys().map(|key| key.len() + 3).sum::<usize>();
                    pending.extend(map.values().map(|child| (child, above + 1)));
                }
                Value::Array(items) => {
                    extent.bytes += 2;
                    pending.extend(items.iter().map(|child| (child, above + 1)));
                }
                Value::String(text) => extent.bytes += text.len() + 2,
                _ => extent.bytes += 2,
            }
            extent.depth = extent.depth.max(above + usize::from(value.is_object() || value.is_array()));
        }
        extent
    }
}

/// Checks the depth and size of an object. An update may keep the depth of the `old` object, which an earlier release
/// may have stored: its finalizers must stay removable.
///
/// # Errors
/// 400 if it is too deep, 413 if it is too large.
pub fn check_object(object: &Value, old: Option<&Value>) -> Result<(), Status> {
    check_measured(object, Extent::of(object), old)
}

/// [`check_object`] for a caller that needs the object's extent too.
pub fn check_measured(object: &Value, extent: Extent, old: Option<&Value>) -> Result<(), Status> {
    if extent.bytes > BODY_BYTES_MAX {
        return Err(Status::request_entity_too_large(&format!(
            "the object exceeds the limit of {BODY_BYTES_MAX} bytes"
        )));
    }

    // Twice a body's counts, since `managedFields` mirror the object.
    check_counts(extent.census, 2)?;
    if extent.depth <= OBJECT_DEPTH_MAX || old.is_some_and(|old| extent.depth <= Extent::of(old).depth) {
        return Ok(());
    }

    let content = object.as_object().into_iter().flatten().filter(|(key, _)| *key != "metadata");
    let content_depth = content.map(|(_, value)| Extent::of(value).depth + 1).max().unwrap_or(0);
    if content_depth <= OBJECT_DEPTH_MAX && extent.depth <= STORED_DEPTH_MAX {
        return Ok(());
    }
    Err(Status::bad_request(format!("the object exceeds the nesting depth limit of {OBJECT_DEPTH_MAX} levels")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn nested(levels: usize) -> Value {
        (0..levels).fold(json!(1), |inner, _| json!({"a": inner}))
    }

    #[test]
    fn depth_is_limited_but_an_old_object_may_keep_its_own() {
        assert_eq!(Extent::of(&nested(3)).depth, 3);
        assert_eq!(check_object(&nested(OBJECT_DEPTH_MAX), None), Ok(()));
        assert_eq!(check_object(&nested(OBJECT_DEPTH_MAX + 1), None).expect_err("too deep").code, 400);
        assert_eq!(check_object(&nested(122), Some(&nested(122))), Ok(()));
        assert!(check_object(&nested(123), Some(&nested(122))).is_err());
    }

    #[test]
    fn managed_fields_may_lie_a_little_deeper_than_the_object() {
        let with =
            |levels| json!({"metadata": {"managedFields": [nested(levels)]}, "spec": nested(OBJECT_DEPTH_MAX - 1)});
        assert_eq!(check_object(&with(OBJECT_DEPTH_MAX + 2), None), Ok(()));
        assert!(check_object(&with(STORED_DEPTH_MAX), None).is_err());
    }

    #[test]
    fn size_is_limited() {
        assert_eq!(check_object(&json!({"a": "x".repeat(BODY_BYTES_MAX)}), None).expect_err("too large").code, 413);
    }
}
