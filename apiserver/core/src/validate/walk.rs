//! Applies the rules to a value, by its type.

use std::collections::HashSet;

use serde_json::Value;
use xebec_api::field::Error;
use xebec_api::schema::{Container, Element, Field, Scalar, Special, Type, built_in_schema};

use super::cursor::{Cursor, quantity};
use super::rules::{Descent, FieldRules, Gate, Union, ValueRule, rules_of};

static NO_RULES: FieldRules = FieldRules {
    required: None,
    always: false,
    values: Vec::new(),
    items_max: None,
    unique: None,
    immutable: false,
    hides_change: false,
    gate: Gate::None,
    flat: false,
    alias: None,
    descent: Descent::Rules,
    later: Vec::new(),
};

impl Cursor<'_> {
    /// Validates the value as the type of this name, for a check that descends by itself.
    pub fn validate_as(&self, type_name: &str) {
        walk(built_in_schema().by_name(type_name).expect("checks name types of the schema"), self);
    }
}

/// Validates a struct and everything below it, except `metadata` and `status`.
pub(super) fn walk(ty: &'static Type, cursor: &Cursor<'_>) {
    let rules = rules_of(ty);
    let rejected = rules.and_then(|rules| rules.union.as_ref()).map(|union| check_union(union, cursor));

    for field in &ty.fields {
        let own = rules.and_then(|rules| rules.fields.get(field.name));
        match (struct_of(field), own) {
            (Some(inlined), _) if field.inline => walk(inlined, cursor),
            (None, None) => {}
            (Some(_), _) if matches!(field.name, "metadata" | "status") => {}
            _ if rejected.as_ref().is_some_and(|rejected| rejected.contains(&field.name)) => {}
            _ => walk_field(field, own.unwrap_or(&NO_RULES), cursor),
        }
    }

    run_checks(ty, "", cursor);
}

/// Validates the `status` of an object.
pub(super) fn walk_status(ty: &'static Type, object: &Cursor<'_>) {
    let rules = rules_of(ty).and_then(|rules| rules.fields.get("status"));
    if let Some(field) = ty.field("status") {
        walk_field(field, rules.unwrap_or(&NO_RULES), object);
    }
}

/// Runs the checks that a type has for an operation.
pub(super) fn run_checks(ty: &'static Type, operation: &str, cursor: &Cursor<'_>) {
    let checks = rules_of(ty).into_iter().flat_map(|rules| &rules.checks);
    for (_, check) in checks.filter(|(name, _)| *name == operation) {
        check(cursor);
    }
}

/// Reports the immutable fields that differ between a struct and its `old` value.
pub(super) fn walk_immutable(ty: &'static Type, cursor: &Cursor<'_>, old: &Value) {
    let rules = rules_of(ty);
    for field in ty.fields.iter().filter(|field| field.name != "metadata") {
        let is = &cursor.value[field.name];
        let was = &old[field.name];
        if is == was {
            continue;
        }

        let own = rules.and_then(|rules| rules.fields.get(field.name)).unwrap_or(&NO_RULES);
        let own = own.in_release(cursor.release());
        if own.hides_change {
            cursor.at(field.name).invalid_as(Value::Null, "field is immutable");
        } else if own.immutable {
            with_zero(field, cursor.at(field.name)).invalid("field is immutable");
        } else if let Some(below) = struct_of(field)
            && is.is_object()
            && field.name != "jobTemplate"
        {
            // A CronJob's template may change where a Job may not.
            walk_immutable(below, &cursor.at(field.name), was);
        }
    }
}

pub(super) fn struct_of(field: &Field) -> Option<&'static Type> {
    field.element_type().filter(|ty| ty.special.is_none())
}

/// Returns the members that are set besides the first. They are not validated.
fn check_union(union: &Union, cursor: &Cursor<'_>) -> Vec<&'static str> {
    let mut set = union.members.iter().filter(|(name, _)| cursor.has(name));
    if set.next().is_none() {
        cursor.required(format!("must specify a {}", union.noun));
    }
    let reject = |(name, alias): &(&'static str, &str)| {
        cursor.aliased(name, alias).forbidden(format!("may not specify more than 1 {}", union.noun));
        *name
    };
    set.filter(|(_, alias)| !alias.is_empty()).map(reject).collect()
}

/// Whether Go could not tell the value from an absent one.
fn is_unset(field: &Field, value: &Value) -> bool {
    match value {
        Value::Null => true,
        _ if field.container == Container::Pointer => false,
        Value::String(text) => text.is_empty(),
        Value::Number(number) => number.as_i64() == Some(0),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty() && field.container == Container::Map,
        Value::Bool(_) => false,
    }
}

fn with_zero<'a>(field: &Field, cursor: Cursor<'a>) -> Cursor<'a> {
    let special = field.element_type().and_then(|ty| ty.special);
    match (field.container, field.element, special) {
        (Container::One, Element::Scalar(Scalar::String), _) => cursor.or_empty(),
        (Container::One, Element::Scalar(Scalar::Int32 | Scalar::Int64), _)
        | (Container::One, _, Some(Special::IntOrString)) => cursor.or_zero(),
        _ => cursor,
    }
}

fn walk_field(field: &'static Field, rules: &FieldRules, parent: &Cursor<'_>) {
    let rules = rules.in_release(parent.release());
    let value = &parent.value[field.name];
    let below = if rules.descent == Descent::Rules { struct_of(field) } else { None };
    let unset = is_unset(field, value);
    let is_checked = !unset || rules.always || (below.is_some() && field.container == Container::One);
    if !is_checked && rules.required.is_none() {
        return;
    }

    let cursor = match rules.alias {
        Some(".") => parent.with(value, parent.path.clone()),
        alias => parent.with(value, parent.path.child(alias.unwrap_or(field.name))),
    };
    if unset && let Some(message) = &rules.required {
        cursor.required(message);
    }

    let check = |item: Cursor<'_>| {
        let item = if rules.flat { item.with(item.value, cursor.path.clone()) } else { item };
        for rule in &rules.values {
            check_value(rule, &item);
        }
        if let Some(below) = below {
            walk(below, &item);
        }
    };

    match field.container {
        _ if !is_checked => {}
        Container::One | Container::Pointer => check(with_zero(field, cursor.clone())),
        // The check `labels` reads the keys, too.
        Container::Map if matches!(rules.values[..], [ValueRule::Check(_)]) => check(cursor.clone()),
        Container::Map => {
            for (_, entry) in cursor.entries() {
                check(entry);
            }
        }
        Container::List => {
            check_list(rules, &cursor);
            for item in cursor.items() {
                check(item);
            }
        }
    }
}

fn check_list(rules: &FieldRules, list: &Cursor<'_>) {
    let items = list.value.as_array().map_or(&[][..], Vec::as_slice);
    if let Some(items_max) = rules.items_max.filter(|items_max| items.len() > *items_max) {
        list.report(|path| Error::too_many(path, items.len(), items_max));
    }

    let Some(key) = rules.unique else { return };
    if items.len() < 2 {
        return;
    }

    let mut seen = HashSet::new();
    for (index, item) in items.iter().enumerate() {
        let identity = if key.is_empty() { item } else { &item[key] };
        if !identity.is_null() && (key.is_empty() || identity != "") && !seen.insert(identity) {
            let item = list.index(index);
            let place = if key.is_empty() { item } else { item.at(key) };
            place.duplicate(identity.clone());
        }
    }
}

fn check_value(rule: &ValueRule, cursor: &Cursor<'_>) {
    match rule {
        ValueRule::Enum(values) => cursor.one_of(values),
        ValueRule::Bounds { min, max, message } => {
            // Rounded away from zero, a quantity keeps its sign.
            let number = quantity(cursor.value).map_or_else(|| cursor.int(), xebec_api::Quantity::value);
            if !(*min..=*max).contains(&number) {
                cursor.invalid(message);
            }
        }
        ValueRule::MaxBytes(bytes_max) if cursor.str().len() > *bytes_max => cursor.too_long(*bytes_max),
        ValueRule::MaxBytes(_) => {}
        ValueRule::Check(check) => check(cursor),
    }
}
