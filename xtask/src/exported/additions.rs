//! The rule for what is exported since the last release: it is documented, and a struct or an enum can grow.
//!
//! The next release promises it for ever, so it must be exported on purpose. Everything else is internal.

use std::collections::BTreeSet;

use syn::{Attribute, Item, TraitItem};

use super::{
    Items,
    describe::is_extensible,
    modules::{Modules, Reach, has_attribute, header, is_hidden, is_public},
    paths::{self, Found, Subject},
};

const REMEDY: &str = "or make it internal (docs/compatibility.md)";

/// The new exported items that break the rule.
pub fn violations(released: &Items, modules: &Modules) -> Vec<String> {
    // A released item under a further path is not new, and could not become `#[non_exhaustive]`.
    let nameable = paths::walk(modules, Reach::Internal);
    let released_origins: BTreeSet<_> =
        nameable.iter().filter(|found| is_released(released, found)).map(|found| &found.origin).collect();

    let mut violations = BTreeSet::new();
    for found in paths::walk(modules, Reach::Exported) {
        let path = &found.path;
        let is_new = !released_origins.contains(&found.origin);

        if is_new && attributes(found.subject).is_some_and(|attributes| !is_documented(attributes)) {
            violations.insert(format!("{path} is newly exported: document it, {REMEDY}"));
        }

        let Subject::Item(item) = found.subject else { continue };
        if is_new && !can_grow(item) {
            violations.insert(format!("{path} is newly exported: mark it `#[non_exhaustive]`, {REMEDY}"));
        }

        let promised = released.get(path);
        for member in undocumented_members(item) {
            if is_new || promised.is_some_and(|properties| !has_member(properties, &member)) {
                violations.insert(format!("{path}::{member} is newly exported: document it, {REMEDY}"));
            }
        }
    }
    violations.into_iter().collect()
}

fn is_released(released: &Items, found: &Found) -> bool {
    match found.subject {
        // The records have no line for a crate itself.
        Subject::Crate(_) => released.keys().any(|path| path.split("::").next() == Some(&found.path)),
        _ => released.contains_key(&found.path),
    }
}

/// `None` for what has no docs of its own.
fn attributes(subject: Subject<'_>) -> Option<&[Attribute]> {
    match subject {
        Subject::Crate(attributes) | Subject::Module(attributes) => Some(attributes),
        Subject::Item(item) => header(item).map(|(.., attributes)| attributes),
        Subject::Method(method) => Some(&method.attrs),
        Subject::Constant(constant) => Some(&constant.attrs),
        Subject::Implements(_) | Subject::Foreign => None,
    }
}

fn is_documented(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident("doc") && attribute.meta.require_name_value().is_ok())
}

fn can_grow(item: &Item) -> bool {
    match item {
        Item::Struct(item) => is_extensible(item),
        Item::Enum(item) => has_attribute(&item.attrs, "non_exhaustive"),
        _ => true,
    }
}

/// The exported named fields, variants and trait members that have no docs.
fn undocumented_members(item: &Item) -> Vec<String> {
    let members: Vec<_> = match item {
        Item::Struct(item) => {
            let public = item.fields.iter().filter(|field| is_public(&field.vis));
            public.filter_map(|field| Some((field.ident.as_ref()?, &field.attrs))).collect()
        }
        Item::Enum(item) => item.variants.iter().map(|variant| (&variant.ident, &variant.attrs)).collect(),
        Item::Trait(item) => {
            let members = item.items.iter().filter_map(|member| match member {
                TraitItem::Fn(method) => Some((&method.sig.ident, &method.attrs)),
                TraitItem::Const(constant) => Some((&constant.ident, &constant.attrs)),
                TraitItem::Type(ty) => Some((&ty.ident, &ty.attrs)),
                _ => None,
            });
            members.collect()
        }
        _ => Vec::new(),
    };

    let undocumented = members.iter().filter(|(_, attributes)| !is_documented(attributes) && !is_hidden(attributes));
    undocumented.map(|(name, _)| name.to_string()).collect()
}

/// A member's property begins with its name; the fields of a struct with literals are one set.
fn has_member(properties: &BTreeSet<String>, name: &str) -> bool {
    properties.iter().any(|property| match property.strip_prefix('{') {
        Some(fields) => fields.split(',').any(|field| field.split(':').next() == Some(name)),
        None => property.split([':', ' ']).next() == Some(name),
    })
}
