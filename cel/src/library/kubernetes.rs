//! Kubernetes' quantity and named format libraries, on the same code that validates built-in objects.

use std::rc::Rc;

use xebec_api::quantity::Format;
use xebec_api::{Quantity, name_rules};

use crate::budget::UNIT;
use crate::compare::length;
use crate::formats;
use crate::value::Outcome;
use crate::{Budget, Error, Value};

pub(super) const DECLARATIONS: &str = "
    quantity(string) kubernetes.Quantity
    isQuantity(string) bool
    sign asInteger(kubernetes.Quantity) int
    isInteger(kubernetes.Quantity) bool
    asApproximateFloat(kubernetes.Quantity) double
    add sub(kubernetes.Quantity, kubernetes.Quantity) kubernetes.Quantity
    add sub(kubernetes.Quantity, int) kubernetes.Quantity
    isGreaterThan isLessThan(kubernetes.Quantity, kubernetes.Quantity) bool
    compareTo(kubernetes.Quantity, kubernetes.Quantity) int
    format.dns1123Label format.dns1123Subdomain format.dns1035Label() kubernetes.NamedFormat
    format.dns1123LabelPrefix format.dns1123SubdomainPrefix format.dns1035LabelPrefix() kubernetes.NamedFormat
    format.qualifiedName format.labelValue format.uri format.uuid() kubernetes.NamedFormat
    format.byte format.date format.datetime() kubernetes.NamedFormat
    format.named(string) optional<kubernetes.NamedFormat>
    validate(kubernetes.NamedFormat, string) optional<list<string>>
";

pub(super) fn call<'a>(name: &str, args: &[Value<'a>], budget: &Budget) -> Outcome<'a> {
    use Value::{Bool, Int, String};
    budget.charge(UNIT + 2 * args.iter().map(length).sum::<usize>())?;
    let quantity = |quantity: Quantity| Value::Quantity(Rc::new(quantity));
    match (name, args) {
        ("quantity", [String(text)]) => text.parse().map(quantity).map_err(|error| Error::new(error.to_string())),
        ("isQuantity", [String(text)]) => Ok(Bool(text.parse::<Quantity>().is_ok())),
        ("sign", [Value::Quantity(value)]) => Ok(Int(value.sign().into())),
        ("isInteger", [Value::Quantity(value)]) => Ok(Bool(as_integer(**value).is_some())),
        ("asInteger", [Value::Quantity(value)]) => {
            as_integer(**value).map(Int).ok_or_else(|| Error::new("cannot convert value to integer"))
        }
        ("asApproximateFloat", [Value::Quantity(value)]) => Ok(Value::Double(value.as_f64())),
        (_, [Value::Quantity(left), right]) => {
            let right = match right {
                Value::Quantity(right) => **right,
                Int(right) => Quantity::from_i64(*right, Format::DecimalSi),
                _ => return Err(Error::NoSuchOverload),
            };
            Ok(match name {
                "add" => quantity(**left + right),
                "sub" => quantity(**left - right),
                "isGreaterThan" => Bool(**left > right),
                "isLessThan" => Bool(**left < right),
                _ => Int(Quantity::cmp(left, &right) as i64),
            })
        }
        ("format.named", [String(format)]) => Value::optional(named_format(&format!("format.{}", &**format))),
        (_, []) => named_format(name).ok_or(Error::NoSuchOverload),
        ("validate", [Value::Format(format), String(text)]) => {
            let problems = format_problems(format, text);
            let list = || Value::list(problems.iter().map(|problem| Value::string(problem, budget)), budget);
            Value::optional((!problems.is_empty()).then(list).transpose()?)
        }
        _ => Err(Error::NoSuchOverload),
    }
}

fn as_integer(quantity: Quantity) -> Option<i64> {
    Some(quantity.value()).filter(|value| Quantity::from_i64(*value, Format::DecimalSi) == quantity)
}

/// The format that the function `format.<name>` returns.
fn named_format<'a>(function: &str) -> Option<Value<'a>> {
    let name = super::find(function)?.name.strip_prefix("format.")?;
    (name != "named").then_some(Value::Format(name))
}

fn format_problems(format: &str, text: &str) -> Vec<String> {
    // A prefix, as in `generateName`, may end with a dash.
    let (format, text) = match (format.strip_suffix("Prefix"), text.strip_suffix('-')) {
        (Some(format), Some(stem)) if !stem.is_empty() => (format, format!("{stem}a")),
        (stripped, _) => (stripped.unwrap_or(format), text.to_owned()),
    };

    match format {
        "dns1123Label" => name_rules::dns_label(&text),
        "dns1123Subdomain" => name_rules::dns_subdomain(&text),
        "dns1035Label" => name_rules::dns_1035_label(&text),
        "qualifiedName" => name_rules::qualified_name(&text),
        "labelValue" => name_rules::label_value(&text),
        _ if formats::holds(format, &text) => Vec::new(),
        "uuid" => vec!["does not match the UUID format".to_owned()],
        "byte" => vec!["invalid base64".to_owned()],
        _ => vec![format!("invalid {format}")],
    }
}
