//! `'%s has %d'.format([name, count])`, from cel-go's `ext.Strings`.

use super::conversions::scalar_text;
use super::strings::quote;
use crate::budget::UNIT;
use crate::compare::length;
use crate::value::Outcome;
use crate::{Budget, Error, Value};

pub(super) const DECLARATIONS: &str = "format(string, list<dyn>) string";

/// Digits after the decimal point.
const PRECISION_MAX: usize = 100;
const PRECISION_DEFAULT: usize = 6;

pub(super) fn call<'a>(_: &str, args: &[Value<'a>], budget: &Budget) -> Outcome<'a> {
    let [Value::String(template), Value::List(values)] = args else { return Err(Error::NoSuchOverload) };

    let mut output = Output { text: String::new(), budget };
    let mut values = values.iter(budget);
    let mut rest: &str = template;
    while let Some((plain, clause)) = rest.split_once('%') {
        output.push(plain)?;
        let (precision, verb, after) = parse_clause(clause)?;
        budget.charge(clause.len() - after.len())?;
        rest = after;
        if verb == '%' {
            output.push("%")?;
        } else {
            let value = values.next().ok_or_else(|| Error::new("format: too few arguments"))??;
            output.clause(verb, precision, &value)?;
        }
    }

    output.push(rest)?;
    Ok(Value::prepaid_string(output.text))
}

/// The precision and verb after a `%`, and the rest of the template.
fn parse_clause(clause: &str) -> Result<(usize, char, &str), Error> {
    let (precision, rest) = match clause.strip_prefix('.') {
        Some(number) => {
            let (digits, rest) = number.split_at(number.bytes().take(4).take_while(u8::is_ascii_digit).count());
            let precision = digits.parse().ok().filter(|precision| *precision <= PRECISION_MAX);
            (precision.ok_or_else(|| Error::new(format!("format: precision must be 0 to {PRECISION_MAX}")))?, rest)
        }
        None => (PRECISION_DEFAULT, clause),
    };

    let verb = rest.chars().next().ok_or_else(|| Error::new("format: unexpected end of string"))?;
    Ok((precision, verb, &rest[verb.len_utf8()..]))
}

struct Output<'b> {
    text: String,
    budget: &'b Budget,
}

impl Output<'_> {
    fn push(&mut self, part: &str) -> Result<(), Error> {
        self.budget.charge(UNIT + part.len())?;
        self.text.push_str(part);
        Ok(())
    }

    fn clause(&mut self, verb: char, precision: usize, value: &Value<'_>) -> Result<(), Error> {
        self.budget.charge(length(value))?;
        let (integer, double) = match value {
            Value::Int(number) => (Some(i128::from(*number)), Some(*number as f64)),
            Value::Uint(number) => (Some(i128::from(*number)), Some(*number as f64)),
            Value::Double(number) => (None, Some(*number)),
            Value::Bool(flag) if verb == 'b' => (Some(i128::from(*flag)), None),
            _ => (None, None),
        };

        let sign = if integer.is_some_and(i128::is_negative) { "-" } else { "" };
        let hex = |bytes: &[u8]| data_encoding::HEXLOWER.encode(bytes);
        let text = match (verb, integer.map(i128::unsigned_abs), double, value) {
            ('s', ..) => return self.value(value, false),
            ('d', Some(magnitude), ..) => format!("{sign}{magnitude}"),
            ('b', Some(magnitude), ..) => format!("{sign}{magnitude:b}"),
            ('o', Some(magnitude), ..) => format!("{sign}{magnitude:o}"),
            ('x' | 'X', Some(magnitude), ..) => format!("{sign}{magnitude:x}"),
            ('x' | 'X', .., Value::String(text)) => {
                self.budget.charge(text.len() * UNIT)?;
                hex(text.as_bytes())
            }
            ('x' | 'X', .., Value::Bytes(bytes)) => {
                self.budget.charge(bytes.len() * UNIT)?;
                hex(bytes)
            }
            ('f', _, Some(number), _) => format!("{number:.precision$}"),
            ('e', _, Some(number), _) => scientific(number, precision),
            _ => return Err(Error::new(format!("format: %{verb} does not take a {}", value.type_name()))),
        };
        self.push(&if verb == 'X' { text.to_ascii_uppercase() } else { text })
    }

    /// `%s`. Strings inside lists and maps are quoted.
    fn value(&mut self, value: &Value<'_>, is_inside: bool) -> Result<(), Error> {
        match value {
            Value::List(list) => {
                self.push("[")?;
                for (index, item) in list.iter(self.budget).enumerate() {
                    self.push(if index == 0 { "" } else { ", " })?;
                    self.value(&item?, true)?;
                }
                self.push("]")
            }
            Value::Map(map) => {
                self.push("{")?;
                for (index, entry) in map.iter(self.budget).enumerate() {
                    let (key, value) = entry?;
                    self.push(if index == 0 { "" } else { ", " })?;
                    self.value(&key, true)?;
                    self.push(":")?;
                    self.value(&value, true)?;
                }
                self.push("}")
            }
            Value::Null => self.push("null"),
            Value::Type(name) => self.push(name),
            Value::String(text) if is_inside => self.push(&quote(text)),
            other => self.push(&scalar_text(other).ok_or(Error::NoSuchOverload)?),
        }
    }
}

/// `1.500000e+03`.
fn scientific(number: f64, precision: usize) -> String {
    let text = format!("{number:.precision$e}");
    match text.split_once('e').and_then(|(mantissa, exponent)| Some((mantissa, exponent.parse::<i32>().ok()?))) {
        Some((mantissa, exponent)) => format!("{mantissa}e{exponent:+03}"),
        None => text,
    }
}
