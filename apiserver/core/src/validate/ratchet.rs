//! Validation ratcheting: an update may leave invalid what was invalid before.
//!
//! Earlier releases stored objects that today's rules reject. They must stay changeable in their other fields, and
//! their finalizers removable.

use std::collections::HashMap;

use serde_json::Value;
use xebec_api::field::{Error, ErrorType};

use super::cursor::ERRORS_MAX;

/// The errors of an update without those that the stored object has, too. `stored` runs only if there are any.
pub(crate) fn ratchet(mut errors: Vec<Error>, stored: impl FnOnce() -> Vec<Error>) -> Vec<Error> {
    // A truncated list could hide a new error behind old ones.
    if errors.is_empty() || errors.len() >= ERRORS_MAX {
        return errors;
    }

    let mut tolerated = HashMap::new();
    for error in &stored() {
        *tolerated.entry(identity(error)).or_insert(0_usize) += 1;
    }

    // Each stored error excuses one new error.
    errors.retain(|error| match tolerated.get_mut(&identity(error)) {
        Some(left) if *left > 0 => {
            *left -= 1;
            false
        }
        _ => true,
    });
    errors
}

/// An error without its list indexes, which shift when another item is added, and without a value that has other
/// fields, which may change.
fn identity(error: &Error) -> (ErrorType, String, Option<Value>, String) {
    let is_index = |part: &&str| part.bytes().all(|byte| byte.is_ascii_digit());
    let path = error.field.as_str().split(['[', ']']).filter(|part| !is_index(part)).collect();
    (error.error_type, path, error.bad_value.clone().filter(|value| !value.is_object()), error.detail.clone())
}
