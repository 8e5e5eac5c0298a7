//! Limits on what a CRD may cost: when it is written, and for each of its objects. The size and depth of a schema are
//! those of any object ([`crate::limits`]).

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{Release, meta};

use super::conform;
use super::schema::{Additional, Schema};
use crate::cel::limits::OBJECT_COST_MAX;
use crate::cel::{self, Budget};

/// Errors of one kind, or unknown fields, that are reported for one object.
pub(super) const ERRORS_MAX: usize = 100;
/// Length of a printer column's `jsonPath`, in bytes. It bounds the nesting of filters too.
pub(super) const JSON_PATH_BYTES_MAX: usize = 1024;
/// Length of a map key in the path of an error, in bytes: the path is copied for each value below the key.
const PATH_KEY_BYTES_MAX: usize = 512;

/// A map key as the path of an error shows it.
pub(super) fn path_key(key: &str) -> &str {
    &key[..key.floor_char_boundary(PATH_KEY_BYTES_MAX)]
}

/// The error for a value whose validation has used up its budget.
pub(super) fn cost_exceeded(path: &Path, what: &str) -> Error {
    Error::forbidden(path, format!("{what} exceeds the cost limit of {OBJECT_COST_MAX}"))
}

/// The limit that the versions of a CRD exceed. All versions share one budget for compiling their patterns and
/// validating their defaults; within it, the rest of validation is affordable.
pub(crate) fn exceeded_limit(versions: &[Value], path: &Path) -> Option<Error> {
    let budget = Budget::default();
    versions.iter().enumerate().find_map(|(index, version)| {
        let path = path.index(index);
        let columns = meta::list_at(version, &["additionalPrinterColumns"]);
        if let Some(column) =
            columns.iter().position(|one| meta::str_at(one, &["jsonPath"]).len() > JSON_PATH_BYTES_MAX)
        {
            let path = path.child("additionalPrinterColumns").index(column).child("jsonPath");
            return Some(Error::too_long(&path, JSON_PATH_BYTES_MAX));
        }

        let is_affordable = charge(&Schema::parse(&version["schema"]["openAPIV3Schema"]), &budget);
        (!is_affordable).then(|| cost_exceeded(&path.child("schema"), "compiling patterns and validating defaults"))
    })
}

/// Whether the budget lasts for a schema. Invalid patterns and defaults are reported later, each at its place.
fn charge(schema: &Schema, budget: &Budget) -> bool {
    let compiled = schema.limits.pattern.as_ref().map(|pattern| budget.pattern(pattern));
    let additional = if let Additional::Schema(values) = &schema.additional { Some(&**values) } else { None };
    let single = [schema.items.as_deref(), additional, schema.not.as_deref()].into_iter().flatten();
    let mut children =
        single.chain(schema.properties.values()).chain(&schema.all_of).chain(&schema.any_of).chain(&schema.one_of);
    !matches!(compiled, Some(Err(cel::Error::BudgetExhausted)))
        && schema
            .default
            .as_ref()
            .is_none_or(|default| conform::check_within(Release::OLDEST, schema, default, None, "", budget).is_some())
        && children.all(|child| charge(child, budget))
}

#[cfg(test)]
mod tests {
    use super::super::json_path::JsonPath;
    use super::super::{lists, pruning};
    use super::*;
    use crate::limits::check_object;
    use serde_json::json;

    fn list_of(items: Value) -> Schema {
        Schema::parse(&json!({"type": "array", "items": items}))
    }

    #[test]
    fn a_crd_past_a_limit_is_rejected() {
        let exceeded =
            |version: Value| exceeded_limit(&[version], &Path::new("versions")).map(|error| error.to_string());
        let with_default = |length: usize| {
            let schema = json!({"pattern": "(a{1,30}){1,100}b", "default": "a".repeat(length)});
            json!({"schema": {"openAPIV3Schema": {"properties": {"a": schema}}}})
        };
        assert_eq!(exceeded(with_default(10)), None);
        assert!(exceeded(with_default(1_000_000)).unwrap().contains("exceeds the cost limit"));
        let nested = |depth: usize| format!("{}{}", "[?(@".repeat(depth), ")]".repeat(depth));
        assert!(
            exceeded(json!({"additionalPrinterColumns": [{"jsonPath": nested(20_000)}]})).unwrap().contains("1024")
        );
        assert!(
            JsonPath::parse(&nested(20_000)).is_none() && JsonPath::parse(&nested(JSON_PATH_BYTES_MAX / 6)).is_some()
        );
    }

    #[test]
    fn defaulting_stops_once_the_object_is_too_large() {
        // Ten items at each of thirty levels.
        let level = |below: Value| json!({"properties": {"a": {"default": vec![json!({}); 10], "items": below}}});
        let mut object = json!({});
        pruning::default(&mut object, &Schema::parse(&(0..30).fold(json!({}), |below, _| level(below))));
        assert_eq!(check_object(&object, None).unwrap_err().code, 413);
    }

    #[test]
    fn validation_stops_at_its_cost_limit() {
        let values: Vec<String> = (0..20_000).map(|n| n.to_string()).collect();
        for items in [json!({ "enum": values }), json!({"not": { "required": values }})] {
            let errors = conform::check(&list_of(items), &vec![json!({}); 100_000].into(), None, "");
            assert!(errors.len() == 1 && errors[0].detail.contains("exceeds the cost limit"), "{}", errors.len());
        }
    }

    #[test]
    fn errors_and_unknown_fields_are_bounded_in_number_and_length() {
        let mut object = json!({"k".repeat(100_000): vec![json!({"a": 1}); 1000]});
        let items = json!({"required": ["b"], "x-kubernetes-embedded-resource": true});
        let schema = Schema::parse(&json!({"additionalProperties": {"items": items}}));
        for errors in [conform::check(&schema, &object, None, ""), lists::embedded(&schema, &object, &Path::root())] {
            assert!(errors.len() == ERRORS_MAX && errors[0].field.as_str().len() < 1000, "{}", errors.len());
        }
        let mut unknown = pruning::Unknown::default();
        pruning::prune(&mut object, Some(&schema), false, &mut unknown);
        assert!(unknown.paths.len() == ERRORS_MAX && unknown.paths[0].len() < 1000);
    }
}
