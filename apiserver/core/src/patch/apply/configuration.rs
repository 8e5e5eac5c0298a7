//! The ApplyConfiguration of a MutatingAdmissionPolicy: merged as by server-side apply, but without field ownership.

use serde_json::Value;

use super::{Target, merge};
use crate::patch::fieldset::{Walk, children};

/// Merges a partial object into `object`.
///
/// # Errors
/// The configuration states an atomic value, which would drop the items and fields that it leaves out.
pub(crate) fn merge_configuration(target: Target<'_>, object: &Value, configuration: &Value) -> Result<Value, String> {
    match first_atomic(configuration, target.walk()) {
        Some(path) => Err(format!("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {path}")),
        None => Ok(merge(object, configuration, target.walk())),
    }
}

/// The path of the first list or map that is replaced as a whole.
fn first_atomic(value: &Value, walk: Walk<'_>) -> Option<String> {
    if matches!(walk, Walk::Leaf) {
        return (value.is_array() || value.is_object()).then(String::new);
    }
    children(value, walk).into_iter().enumerate().find_map(|(index, (element, child, below))| {
        let rest = first_atomic(child, below)?;
        Some(element.strip_prefix("f:").map_or_else(|| format!("[{index}]{rest}"), |name| format!(".{name}{rest}")))
    })
}
