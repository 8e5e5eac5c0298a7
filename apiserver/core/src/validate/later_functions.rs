//! A new CEL expression may call only the functions of the minimum compatibility version, so that the cluster can return
//! to it. A stored expression is evaluated with all functions, and an update may keep it.

use serde_json::Value;
use xebec_cel::Program;

use super::cursor::Cursor;

checks!(later_functions);

const EXPRESSION_FIELDS: [&str; 4] = ["expression", "messageExpression", "rule", "valueExpression"];
/// Fields whose content is the user's own data.
const DATA_FIELDS: [&str; 6] = ["default", "enum", "example", "metadata", "parameters", "status"];

/// The decoders bound the depth of an object, and so this recursion.
fn later_functions(place: &Cursor<'_>) {
    for item in place.items() {
        later_functions(&item);
    }

    for (name, value) in place.value.as_object().into_iter().flatten() {
        let field = || place.with(value, place.path.child(name));
        match (name.as_str(), value) {
            (name, Value::String(_)) if EXPRESSION_FIELDS.contains(&name) => expression(&field()),
            (name, _) if DATA_FIELDS.contains(&name) => {}
            // A schema's properties may have any name.
            ("properties", _) => {
                for (_, property) in field().entries() {
                    later_functions(&property);
                }
            }
            (_, Value::Array(_) | Value::Object(_)) => later_functions(&field()),
            _ => {}
        }
    }
}

/// The kind's own validation reports a syntax error.
fn expression(source: &Cursor<'_>) {
    let Ok(program) = Program::parse(source.str()) else { return };
    if let Some((name, since)) = program.later_function(source.min_compatibility_minor()) {
        source.invalid(format!(
            "compilation failed: undeclared reference to '{name}', which needs a minimum compatibility version of 1.{since}"
        ));
    }
}
