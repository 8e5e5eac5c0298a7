//! Amounts of resources have no unit below a thousandth (core/v1 `SetDefaults_ResourceList`).

use serde_json::Value;
use xebec_api::Quantity;
use xebec_api::schema::{Container, Special, Type};

/// Rounds up every amount in the resource lists of a value in canonical form.
pub(crate) fn round_resource_lists(ty: &Type, value: &mut Value) {
    // Nearly every object has none to round, and a walk without the schema is the cheaper one.
    // Upstream registers no defaults for RuntimeClass.
    if has_tiny_amount(value) && !ty.name.ends_with(".RuntimeClass") {
        round(ty, value);
    }
}

fn has_tiny_amount(value: &Value) -> bool {
    match value {
        Value::String(text) => {
            text.starts_with(|c: char| c.is_ascii_digit()) && (text.ends_with(['u', 'n']) || text.contains("e-"))
        }
        Value::Array(items) => items.iter().any(has_tiny_amount),
        Value::Object(map) => map.values().any(has_tiny_amount),
        _ => false,
    }
}

fn round(ty: &Type, value: &mut Value) {
    for (name, value) in value.as_object_mut().into_iter().flatten() {
        let Some((field, below)) = ty.field(name).and_then(|field| Some((field, field.element_type()?))) else {
            continue;
        };

        match (field.container, below.special, value) {
            (Container::Map, Some(Special::Quantity), Value::Object(amounts)) => {
                for amount in amounts.values_mut() {
                    round_up(amount);
                }
            }
            (Container::List, None, Value::Array(items)) => {
                for item in items {
                    round(below, item);
                }
            }
            (Container::One | Container::Pointer, None, value) => round(below, value),
            _ => {}
        }
    }
}

fn round_up(amount: &mut Value) {
    if has_tiny_amount(amount)
        && let Some(parsed) = amount.as_str().and_then(|text| text.parse::<Quantity>().ok())
    {
        *amount = Quantity::from_milli(parsed.milli_value(), parsed.format()).to_string().into();
    }
}
