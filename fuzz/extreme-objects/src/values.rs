//! The extreme values of each type of the schema.

use std::net::Ipv4Addr;

use serde_json::{Map, Value};
use xebec_api::schema::{Container, Element, Field, Scalar, Special, Type, built_in_schema};
use xebec_apiserver_core::limits::Extent;
use xebec_store_rng::SeededRng;

use super::OBJECT_BYTES_MAX;

/// The ends of the types, and of the ranges that validation allows. The largest comes twice as often.
const INT32: [i32; 10] = [i32::MIN, -1, 0, 1, 100, 65_535, 100_000, i32::MAX - 1, i32::MAX, i32::MAX];
const INT64: [i64; 7] = [i64::MIN, -1, 0, 1, i32::MAX as i64, i64::MAX, i64::MAX];
const QUANTITIES: [&str; 7] = ["0", "1n", "-8Ei", "4Ei", "8Ei", "9223372036854775807m", "1e99"];
const PERCENTAGES: [&str; 4] = ["0%", "100%", "2147483647%", "9223372036854775807%"];
const TIMES: [&str; 5] =
    ["0000-01-01T00:00:00", "0001-01-01T00:00:01", "1970-01-01T00:00:00", "9999-12-30T22:00:00", "9999-12-31T23:59:59"];
const SCHEDULES: [&str; 5] = ["@every 1ns", "@every 2562047h", "0 0 30 2 *", "0 0 29 2 *", "*/4294967295 * * * *"];
const RANGES: [&str; 4] = ["0.0.0.0/0", "::/0", "255.255.255.255/32", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff/128"];
/// Index ranges and dates.
const DASHED_NUMBERS: [&str; 4] = ["0-2147483646", "9-2147483645", "0000-01-01", "9999-12-31"];
const TEXT_LENGTHS: [usize; 5] = [0, 1, 63, 253, 50_000];
const LIST_LENGTHS: [usize; 7] = [0, 1, 2, 20, 100, 1000, 5000];
/// Fields that validation wants unique in a list.
const KEYS: [&str; 10] =
    ["name", "key", "path", "mountPath", "topologyKey", "type", "ip", "addresses", "port", "containerPort"];

/// A value in place of `old`, which is null if the field is not set.
pub(super) fn of_field(field: &Field, old: &Value, rng: &mut SeededRng) -> Value {
    match field.container {
        Container::One | Container::Pointer => of_element(field, old, rng),
        Container::List => {
            let item = match old.as_array() {
                Some(items) if !items.is_empty() => rng.pick(items).clone(),
                _ => of_element(field, &Value::Null, rng),
            };
            let is_repeated = rng.one_in(4);
            (0..length(&item, rng))
                .map(|index| if is_repeated || index == 0 { item.clone() } else { distinct(&item, index) })
                .collect()
        }
        Container::Map => of_map(field, old.as_object().cloned().unwrap_or_default(), rng).into(),
    }
}

/// As many as leave room for a second long list.
fn length(item: &Value, rng: &mut SeededRng) -> usize {
    (*rng.pick(&LIST_LENGTHS)).min(OBJECT_BYTES_MAX / 3 / (Extent::of(item).bytes + 8))
}

fn of_map(field: &Field, mut entries: Map<String, Value>, rng: &mut SeededRng) -> Map<String, Value> {
    if rng.one_in(4) {
        let value = of_element(field, &Value::Null, rng);
        entries.extend((0..length(&value, rng)).map(|index| (format!("a.b/k{index}"), value.clone())));
    } else {
        let key = entries.keys().nth(rng.below(entries.len().max(1))).map_or("memory", String::as_str).to_owned();
        let value = entries.entry(key).or_insert(Value::Null);
        *value = of_element(field, value, rng);
    }
    entries
}

fn of_element(field: &Field, old: &Value, rng: &mut SeededRng) -> Value {
    match field.element {
        Element::Scalar(Scalar::Int32) => (*rng.pick(&INT32)).into(),
        Element::Scalar(Scalar::Int64) => (*rng.pick(&INT64)).into(),
        Element::Scalar(Scalar::Bool) => (*old != true).into(),
        Element::Scalar(Scalar::String) => match field.named.and_then(|name| built_in_schema().enum_values(name)) {
            Some(values) => (*rng.pick(values)).into(),
            None => text_like(old.as_str().unwrap_or_default(), rng).into(),
        },
        Element::Scalar(_) => Value::Null,
        Element::Type(id) => of_type(built_in_schema().get(id), rng),
    }
}

fn of_type(ty: &Type, rng: &mut SeededRng) -> Value {
    match ty.special {
        Some(Special::Quantity) => (*rng.pick(&QUANTITIES)).into(),
        Some(Special::IntOrString) if rng.one_in(2) => (*rng.pick(&PERCENTAGES)).into(),
        Some(Special::IntOrString) => (*rng.pick(&INT32)).into(),
        Some(Special::Time) => format!("{}{}", rng.pick(&TIMES), rng.pick(&["Z", "Z", "+23:59"])).into(),
        Some(Special::MicroTime) => format!("{}.999999Z", rng.pick(&TIMES)).into(),
        Some(_) => Value::Null,
        // Later edits fill in the optional fields.
        None => {
            let required = ty.json_fields().into_iter().filter(|field| field.required);
            required.map(|field| (field.name, of_field(field, &Value::Null, rng))).collect()
        }
    }
}

/// The schema does not know what a string means, but the form of an ordinary value shows it.
fn text_like(old: &str, rng: &mut SeededRng) -> String {
    let is_made_of = |others: &str| !old.is_empty() && old.chars().all(|c| c.is_ascii_digit() || others.contains(c));
    if old.parse::<i64>().is_ok() {
        rng.pick(&INT64).to_string()
    } else if is_made_of("-,") {
        rng.pick(&DASHED_NUMBERS).to_string()
    } else if is_made_of("./") {
        rng.pick(&RANGES).to_string()
    } else if old.contains("* ") {
        rng.pick(&SCHEDULES).to_string()
    } else {
        let unit = rng.pick(&["a", "a", "a", "é", "$(A)"]);
        unit.repeat(rng.pick(&TEXT_LENGTHS) / unit.len())
    }
}

/// A copy of a list's item that differs from those with another `index`.
fn distinct(item: &Value, index: usize) -> Value {
    match item {
        Value::Number(_) => (2 * index + 1).into(),
        Value::String(text) => {
            let (address, prefix) = text.split_at(text.find('/').unwrap_or(text.len()));
            match address.parse::<Ipv4Addr>() {
                Ok(address) => {
                    format!("{}{prefix}", Ipv4Addr::from_bits(address.to_bits() ^ ((index as u32) << 8))).into()
                }
                Err(_) => format!("{text}{index}").into(),
            }
        }
        Value::Array(items) => items.iter().map(|item| distinct(item, index)).collect(),
        Value::Object(fields) => {
            let is_key = |name: &str| KEYS.contains(&name) || name == "metadata";
            fields
                .iter()
                .map(|(name, value)| (name, if is_key(name) { distinct(value, index) } else { value.clone() }))
                .collect()
        }
        _ => item.clone(),
    }
}
