//! The device selectors of dynamic resource allocation (`k8s.io/dynamic-resource-allocation/cel`).

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::limits::EXPRESSION_COST_MAX;
use super::value::{Key, Outcome, Text};
use super::{Activation, Budget, CompileError, Environment, Error, Program, Schema, Type, Value, library};

/// Attributes and capacities of one device, and so also their domains.
const ATTRIBUTES_MAX: u64 = 32;
const SHARED: &str = "allowMultipleAllocations";

/// A compiled `cel.expression` of a DeviceClass or a ResourceClaim.
#[derive(Debug)]
pub struct DeviceSelector(Program);

impl DeviceSelector {
    /// Compiles an expression over the variable `device`.
    ///
    /// # Errors
    /// Returns the syntax and type errors, or [`CompileError::ResultType`] if the result cannot be a `bool`.
    pub fn compile(expression: &str) -> Result<Self, CompileError> {
        Self::compile_with(expression, Some((SHARED, Type::Bool)))
    }

    /// As [`Self::compile`], without the field that the feature `DRAConsumableCapacity` adds.
    #[doc(hidden)]
    pub fn compile_without_shares(expression: &str) -> Result<Self, CompileError> {
        Self::compile_with(expression, None)
    }

    fn compile_with(expression: &str, further_field: Option<(&'static str, Type)>) -> Result<Self, CompileError> {
        let by_domain = |value| Type::map(Type::String, Type::map(Type::String, value));
        let fields = [
            ("driver", Type::String),
            ("attributes", by_domain(Type::Dyn)),
            ("capacity", by_domain(Type::Opaque("kubernetes.Quantity"))),
        ];
        let fields = fields.into_iter().chain(further_field);

        let mut environment = Environment::default().variable("device", Type::object("kubernetes.DRADevice", fields));
        environment.has_bindings = true;
        environment.compile(expression, &[Type::Bool]).map(Self)
    }

    /// Whether a device with the most attributes would exceed the cost limit.
    pub fn is_too_complex(&self) -> bool {
        self.0.estimate_steps(&Level::Device) > EXPRESSION_COST_MAX as f64
    }

    /// Evaluates the selector for a `resource.k8s.io/v1` Device of a driver.
    ///
    /// # Errors
    /// Returns an error if the expression reads an attribute that the device lacks, gives no `bool`, or exceeds
    /// [`EXPRESSION_COST_MAX`]. Kubernetes then ends the allocation; it does not skip the device.
    pub fn matches(&self, driver: &str, device: &Json) -> Result<bool, Error> {
        self.evaluate(driver, device, &Budget::default())
    }

    /// As [`Self::matches`], with the cost that was spent, so that the caller can bound many evaluations.
    pub fn matches_with_cost(&self, driver: &str, device: &Json) -> (Result<bool, Error>, u64) {
        let budget = Budget::default();
        let before = budget.left();
        let result = self.evaluate(driver, device, &budget);
        (result, before - budget.left())
    }

    fn evaluate(&self, driver: &str, device: &Json, budget: &Budget) -> Result<bool, Error> {
        let fields = BTreeMap::from([
            (key("driver"), driver.into()),
            (key(SHARED), Value::Bool(device[SHARED] == true)),
            (key("attributes"), by_domain(&device["attributes"], driver, attribute, budget)?),
            (key("capacity"), by_domain(&device["capacity"], driver, capacity, budget)?),
        ]);
        let activation = Activation::default().with("device", Value::map(fields, budget)?);

        let result = self.0.evaluate(&activation, budget)?;
        let wrong_type = || format!("CEL result of type {} could not be converted to bool", result.type_name());
        result.as_bool().ok_or_else(|| Error::new(wrong_type()))
    }
}

fn key(name: &str) -> Key<'_> {
    Key::String(Text::Borrowed(name))
}

/// Splits names of the form `domain/identifier`. The default domain is the driver's name.
fn by_domain<'a>(
    entries: &'a Json,
    driver: &'a str,
    convert: fn(&'a Json, &Budget) -> Outcome<'a>,
    budget: &Budget,
) -> Outcome<'a> {
    let mut grouped: BTreeMap<&str, BTreeMap<_, _>> = BTreeMap::new();
    for (name, entry) in entries.as_object().into_iter().flatten() {
        let (domain, identifier) = name.split_once('/').unwrap_or((driver, name));
        let value = convert(entry, budget).map_err(|error| Error::new(format!("attribute {name}: {error}")))?;
        grouped.entry(domain).or_default().insert(key(identifier), value);
    }

    let mut domains = BTreeMap::new();
    for (domain, values) in grouped {
        domains.insert(key(domain), Value::map(values, budget)?);
    }
    Value::domains(domains)
}

fn attribute<'a>(attribute: &'a Json, budget: &Budget) -> Outcome<'a> {
    match ["int", "bool", "string"].into_iter().find(|field| !attribute[field].is_null()) {
        Some(field) => Ok(Value::from(&attribute[field])),
        None => parse("semver", &attribute["version"], budget),
    }
}

fn capacity<'a>(capacity: &'a Json, budget: &Budget) -> Outcome<'a> {
    parse("quantity", &capacity["value"], budget)
}

fn parse<'a>(function: &str, text: &'a Json, budget: &Budget) -> Outcome<'a> {
    library::find(function).ok_or(Error::NoSuchOverload)?.call(&[text.into()], budget)
}

/// The levels of `device.attributes[domain][name]`, for the cost estimate.
#[derive(Debug)]
enum Level {
    Device,
    Domains,
    Names,
    Value,
}

impl Schema for Level {
    fn field(&self, _name: &str) -> Option<&dyn Schema> {
        self.values()
    }

    fn values(&self) -> Option<&dyn Schema> {
        match self {
            Self::Device => Some(&Self::Domains),
            Self::Domains => Some(&Self::Names),
            Self::Names => Some(&Self::Value),
            Self::Value => None,
        }
    }

    fn is_object(&self) -> bool {
        matches!(self, Self::Device)
    }

    fn length_max(&self) -> Option<u64> {
        Some(ATTRIBUTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn matches(expression: &str) -> Result<bool, Error> {
        let device = json!({
            "attributes": {
                "model": {"string": "large"}, "cores": {"int": 8}, "firmware": {"version": "1.10.0"},
                "bus.test/shared": {"bool": false},
            },
            "capacity": {"memory": {"value": "16Gi"}},
        });
        DeviceSelector::compile(expression).unwrap().matches("gpu.test", &device)
    }

    #[test]
    fn attributes_and_capacities_are_typed_and_grouped_by_domain() {
        for expression in [
            "device.driver == 'gpu.test'",
            "device.attributes['gpu.test'].model == 'large' && device.attributes['gpu.test'].cores > 4",
            "device.attributes['gpu.test'].firmware.isGreaterThan(semver('1.9.0'))",
            "device.attributes['gpu.test'].firmware == semver('v1.10', true)",
            "device.capacity['gpu.test'].memory.compareTo(quantity('16384Mi')) == 0",
            "device.attributes.size() == 2 && device.capacity.all(domain, domain == 'gpu.test')",
        ] {
            assert_eq!(matches(expression), Ok(true), "{expression}");
        }
        assert_eq!(matches("device.attributes['bus.test'].shared"), Ok(false));
    }

    #[test]
    fn an_unknown_domain_is_empty_and_an_unknown_attribute_is_an_error() {
        assert_eq!(matches("has(device.attributes['other.test'].model)"), Ok(false));
        assert_eq!(matches("'other.test' in device.capacity"), Ok(false));
        assert_eq!(matches("device.attributes['other.test'].?fast.orValue(true)"), Ok(true));
        assert_eq!(matches("device.attributes['other.test'].fast"), Err(Error::new("no such key: fast")));
    }

    #[test]
    fn a_binding_is_scoped_and_fails_only_where_it_is_read() {
        assert_eq!(matches("cel.bind(x, 1, cel.bind(x, x + 1, x == 2) && x == 1)"), Ok(true));
        assert_eq!(matches("cel.bind(x, device.attributes['a'].b, x || true) && cel.bind(y, true, y)"), Ok(true));
        assert_eq!(matches("cel.bind(x, device.attributes['a'].b, x == null)"), Err(Error::new("no such key: b")));
        assert!(Environment::default().compile("cel.bind(x, true, x)", &[]).is_err());
    }

    #[test]
    fn a_device_is_exclusive_unless_it_allows_multiple_allocations() {
        assert_eq!(matches("device.allowMultipleAllocations"), Ok(false));
        assert!(DeviceSelector::compile_without_shares("device.allowMultipleAllocations").is_err());
    }

    #[test]
    fn wrong_types_are_rejected() {
        for expression in ["1", "device.name == 'a'", "device.capacity['a'].b > 1", "cel.bind(x, 1, x) == x"] {
            assert!(DeviceSelector::compile(expression).is_err(), "{expression}");
        }
        assert!(matches("device.attributes['gpu.test'].model").is_err());
    }

    #[test]
    fn lists_and_strings_that_the_expression_builds_are_estimated() {
        let digits = "[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]";
        let nested = |range: &str| format!("{}true{}", format!("{range}.all(x, ").repeat(7), ")".repeat(7));
        let grown = format!("{}a.size() > 0{}", "cel.bind(a, a + a + a + a, ".repeat(14), ")".repeat(14));

        for expression in [
            format!("cel.bind(l, {digits}, {})", nested("l")),
            nested(&format!("({digits} + [])")),
            nested(&format!("{digits}.map(y, y)")),
            format!("cel.bind(a, 'xx', {grown})"),
        ] {
            assert!(DeviceSelector::compile(&expression).unwrap().is_too_complex(), "{expression}");
        }
    }

    #[test]
    fn cost_is_estimated_and_limited() {
        let nested =
            |range: &str, depth| format!("{}true{}", format!("{range}.all(x, ").repeat(depth), ")".repeat(depth));
        assert!(!DeviceSelector::compile(&nested("device.attributes", 3)).unwrap().is_too_complex());
        assert!(DeviceSelector::compile(&nested("device.attributes", 4)).unwrap().is_too_complex());

        let literal = nested("[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]", 7);
        assert!(DeviceSelector::compile(&literal).unwrap().is_too_complex());
        let (result, cost) = DeviceSelector::compile(&literal).unwrap().matches_with_cost("a", &json!({}));
        assert_eq!(result, Err(Error::CostLimit));
        assert!(cost.abs_diff(EXPRESSION_COST_MAX) < 100, "{cost}");
    }
}
