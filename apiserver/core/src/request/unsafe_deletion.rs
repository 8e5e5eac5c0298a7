//! The delete option that removes an object which cannot be read (KEP-3926).

use serde_json::Value;
use xebec_api::{GroupKind, Status, field};

use super::{Query, Verb};

const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
/// The options that cannot be honoured without the object, and the query parameters that set each.
const CONFLICTING: [(&str, &[&str]); 4] = [
    ("propagationPolicy", &["propagationPolicy"]),
    ("orphanDependents", &["orphanDependents"]),
    ("gracePeriodSeconds", &["gracePeriodSeconds"]),
    ("preconditions", &["uid", "resourceVersion"]),
];

/// Whether a delete has the option. `body` is its DeleteOptions, without which the query counts.
///
/// # Errors
/// 422 if it is combined with another option, or with a collection.
pub fn is_unsafe_deletion(verb: Verb, query: &Query, body: Option<&Value>) -> Result<bool, Status> {
    let is_asked = match body {
        Some(body) => body[OPTION] == true,
        None => query.get(OPTION).is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false")),
    };
    if !is_asked {
        return Ok(false);
    }

    let invalid = |why: &str| field::Error::invalid(&field::Path::new(OPTION), true, why);
    let mut errors = Vec::new();
    for (option, parameters) in CONFLICTING {
        let is_set = match body {
            Some(body) => !body[option].is_null(),
            None => parameters.iter().any(|parameter| query.get(parameter).is_some()),
        };
        if is_set {
            errors.push(invalid(&format!("cannot be set together with .{option}")));
        }
    }
    if errors.is_empty() && verb == Verb::DeleteCollection {
        errors.push(invalid("is not allowed with DELETECOLLECTION, try again after removing the option"));
    }

    if errors.is_empty() {
        return Ok(true);
    }
    Err(Status::invalid(&GroupKind::new("meta.k8s.io", "DeleteOptions"), "", &errors))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn asked(verb: Verb, query: &str, body: Option<Value>) -> Result<bool, String> {
        is_unsafe_deletion(verb, &Query::parse(query), body.as_ref()).map_err(|status| status.message)
    }

    #[test]
    fn the_option_is_in_the_body_or_else_in_the_query() {
        assert_eq!(asked(Verb::Delete, "", Some(json!({OPTION: true, "dryRun": ["All"]}))), Ok(true));
        assert_eq!(asked(Verb::Delete, &format!("{OPTION}=true"), None), Ok(true));
        assert_eq!(asked(Verb::Delete, &format!("{OPTION}=False"), None), Ok(false));
        assert_eq!(asked(Verb::Delete, &format!("{OPTION}=true"), Some(json!({}))), Ok(false));
    }

    #[test]
    fn the_option_is_refused_with_a_precondition_a_grace_period_or_a_collection() {
        for (verb, query, body, reason) in [
            (Verb::Delete, "", Some(json!({OPTION: true, "preconditions": {}})), "with .preconditions"),
            (Verb::Delete, "", Some(json!({OPTION: true, "gracePeriodSeconds": 0})), "with .gracePeriodSeconds"),
            (Verb::Delete, "&uid=7", None, "with .preconditions"),
            (Verb::DeleteCollection, "", None, "not allowed with DELETECOLLECTION"),
        ] {
            let error = asked(verb, &format!("{OPTION}=true{query}"), body).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
