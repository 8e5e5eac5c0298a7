//! The options of `pods/log` (kubernetes `ValidatePodLogOptions`).

use xebec_api::field::{Error, Path};
use xebec_api::{GroupKind, Status};

use super::Query;

/// Checks the options of a request for the log of the pod `name`.
///
/// # Errors
/// 400 for a number that cannot be read, 422 for a value out of range.
pub fn check_log_options(query: &Query, name: &str) -> Result<(), Status> {
    let number = |key: &str| query.integer(key).map_err(|error| error.to_status());
    let mut errors = Vec::new();
    for (key, least, why) in [
        ("tailLines", 0, "must be greater than or equal to 0"),
        ("limitBytes", 1, "must be greater than 0"),
        ("sinceSeconds", 1, "must be greater than 0"),
    ] {
        if let Some(value) = number(key)?
            && value < least
        {
            errors.push(Error::invalid(&Path::new(key), value, why));
        }
    }

    if query.get("sinceSeconds").is_some() && query.get("sinceTime").is_some() {
        errors
            .push(Error::forbidden(&Path::new("[]"), "at most one of `sinceTime` or `sinceSeconds` may be specified"));
    }

    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(&GroupKind::new("", "PodLogOptions"), name, &errors)) }
}
