//! The amounts in which a device's capacity may be requested (KEP-5075).

use std::collections::HashSet;

use xebec_api::Quantity;

use super::too_many;
use crate::validate::cursor::{Cursor, quantity};
use crate::validate::formats::NEGATIVE;

/// The gate with which amounts are compared in thousandths, and not rounded up to whole units.
const FRACTIONS: &str = "DRAFractionalCapacityRange";
const VALID_VALUES_MAX: usize = 10;

pub(super) fn request_policy(capacity: &Cursor<'_>, is_shared: bool) {
    let Some(policy) = capacity.get("requestPolicy") else { return };
    if !is_shared {
        return policy.forbidden("allowMultipleAllocations must be true");
    }

    let total = quantity(&capacity.value["value"]).unwrap_or_default();
    let default = quantity(&policy.value["default"]);
    match (policy.get("validValues"), policy.get("validRange"), default) {
        (None, None, _) => {}
        (Some(_), Some(_), _) => policy.forbidden(
            "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the same time",
        ),
        (Some(_), None, None) => policy.at("default").required("required when validValues is defined"),
        (None, Some(_), None) => policy.at("default").required("required when validRange is defined"),
        (Some(values), None, Some(default)) => valid_values(&values, default, total),
        (None, Some(range), Some(default)) => valid_range(&range, default, total),
    }
}

fn valid_values(values: &Cursor<'_>, default: Quantity, total: Quantity) {
    let amounts: Vec<Quantity> = values.items().map(|value| quantity(value.value).unwrap_or_default()).collect();
    for (index, pair) in amounts.windows(2).enumerate() {
        if pair[0] > pair[1] {
            values.index(index + 1).invalid("values must be sorted in ascending order");
        }
    }

    let has_too_many = too_many(values, VALID_VALUES_MAX);
    if !has_too_many {
        for (value, amount) in values.items().zip(&amounts) {
            if *amount > total {
                value.invalid(format!("option is larger than capacity value: {total}"));
            }
        }

        let mut seen = HashSet::new();
        for (value, amount) in values.items().zip(&amounts) {
            let decimal = decimal(*amount, values.has_feature(FRACTIONS));
            if !seen.insert(decimal.clone()) {
                value.duplicate(decimal);
            }
        }
    }

    if has_too_many || !amounts.contains(&default) {
        values.invalid_as(default.to_string(), "default value is not valid according to the requestPolicy");
    }
}

/// The text by which two valid values are the same.
fn decimal(amount: Quantity, keeps_fraction: bool) -> String {
    if amount.is_whole() || !keeps_fraction {
        return amount.value().to_string();
    }

    let digits = if is_in_thousandths(amount) { 3 } else { 9 };
    format!("{:.digits$}", amount.as_f64())
}

fn is_in_thousandths(amount: Quantity) -> bool {
    Quantity::from_milli(amount.milli_value(), amount.format()) == amount
}

/// A `validRange`, with its policy's default.
struct Range<'a> {
    cursor: &'a Cursor<'a>,
    default: Quantity,
    min: Quantity,
    max: Option<Quantity>,
    step: Option<Quantity>,
}

fn valid_range(cursor: &Cursor<'_>, default: Quantity, total: Quantity) {
    let Some(min) = quantity(&cursor.value["min"]) else {
        return cursor.at("min").required("required when validRange is defined");
    };
    let range =
        Range { cursor, default, min, max: quantity(&cursor.value["max"]), step: quantity(&cursor.value["step"]) };
    range.check_order(total);

    let is_fractional = cursor.has_feature(FRACTIONS) && range.amounts().any(|(_, amount)| !amount.is_whole());
    if is_fractional && !cursor.passes(|_| range.check_thousandths()) {
        return;
    }

    let Some(step) = range.step else { return };
    if step.sign() <= 0 {
        return range.invalid("step", step, "must be greater than zero");
    }
    if min + step > total {
        range.invalid("step", step, format!("one step {} is larger than capacity value: {total}", min + step));
    }
    if is_fractional {
        range.check_multiples(step, Quantity::milli_value);
    } else if cursor.passes(|_| range.check_whole_units()) {
        range.check_multiples(step, Quantity::value);
    }
}

impl Range<'_> {
    /// Upstream reports the default below the range, too.
    fn amounts(&self) -> impl Iterator<Item = (&'static str, Quantity)> {
        let all = [("default", Some(self.default)), ("min", Some(self.min)), ("max", self.max), ("step", self.step)];
        all.into_iter().filter_map(|(name, amount)| Some((name, amount?)))
    }

    fn invalid(&self, field: &str, shown: Quantity, detail: impl Into<String>) {
        self.cursor.at(field).invalid_as(shown.to_string(), detail);
    }

    fn check_order(&self, total: Quantity) {
        let Self { default, min, .. } = *self;
        if min > total {
            self.invalid("min", min, format!("min is larger than capacity value: {total}"));
        }
        if default < min {
            self.invalid("default", default, format!("default is less than min: {min}"));
        }

        let Some(max) = self.max else { return };
        if min > max {
            self.invalid("max", min, format!("min is larger than max: {max}"));
        }
        if max > total {
            self.invalid("max", max, format!("max is larger than capacity value: {total}"));
        }
        if default > max {
            self.invalid("default", default, format!("default is more than max: {max}"));
        }
    }

    fn check_thousandths(&self) {
        for (name, amount) in self.amounts().filter(|(_, amount)| !is_in_thousandths(*amount)) {
            self.invalid(name, amount, "value cannot be represented as a milli value");
        }
    }

    fn check_whole_units(&self) {
        for (name, amount) in self.amounts() {
            if amount.sign() < 0 {
                self.invalid(name, amount, NEGATIVE);
            } else if amount > Quantity::from_i64(i64::MAX, amount.format()) {
                self.invalid(name, amount, format!("must not be larger than {}", i64::MAX));
            }
        }
    }

    /// `units` rounds away from zero, so a positive step is at least 1.
    fn check_multiples(&self, step: Quantity, units: fn(Quantity) -> i64) {
        let min = self.min;
        for amount in std::iter::once(self.default).chain(self.max) {
            if (i128::from(units(amount)) - i128::from(units(min))) % i128::from(units(step)) != 0 {
                self.invalid("step", amount, format!("value is not a multiple of a given step ({step}) from ({min})"));
            }
        }
    }
}
