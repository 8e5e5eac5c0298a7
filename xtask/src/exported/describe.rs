//! The properties of exported items that programs rely on, as text.
//!
//! Parameter names and the modules of types are left out, so that both may change.

use std::collections::BTreeSet;

use quote::{ToTokens, quote};
use syn::{
    Attribute, Field, Fields, FnArg, Generics, Item, ItemEnum, ItemStruct, ItemTrait, Path, Signature, Token,
    TraitItem, punctuated::Punctuated,
};

use super::{
    Items, Modules,
    modules::{Reach, has_attribute, is_hidden, is_public},
    paths::{self, Subject},
};

/// The properties of every path that has at least this reach.
pub fn items(modules: &Modules, reach: Reach) -> Items {
    let mut items = Items::new();
    for found in paths::walk(modules, reach) {
        let properties = match found.subject {
            Subject::Crate(_) => continue,
            Subject::Module(_) | Subject::Foreign => Vec::new(),
            Subject::Item(item) => of_item(item, reach),
            Subject::Implements(implemented) => vec![format!("impl {}", text(implemented))],
            Subject::Method(method) => of_function(&method.sig),
            Subject::Constant(constant) => vec![format!("const {}", text(&constant.ty))],
        };
        items.entry(found.path).or_default().extend(properties);
    }
    items
}

/// Whether a field, variant or trait member with these attributes has at least this reach.
fn reaches(attributes: &[Attribute], reach: Reach) -> bool {
    reach < Reach::Exported || !is_hidden(attributes)
}

fn of_item(item: &Item, reach: Reach) -> Vec<String> {
    match item {
        Item::Const(item) => vec![format!("const {}", text(&item.ty))],
        Item::Static(item) => vec![format!("static {}", text(&item.ty))],
        Item::Type(item) => vec![format!("type{}={}", generics(&item.generics), text(&item.ty))],
        Item::Fn(item) => of_function(&item.sig),
        Item::Macro(item) => vec![text(&item.mac.tokens)],
        Item::Enum(item) => of_enum(item, reach),
        Item::Trait(item) => of_trait(item, reach),
        Item::Struct(item) => {
            let kind = vec![format!("struct{}", generics(&item.generics))];
            // A hidden field does not keep a program from writing a literal.
            let least = if is_extensible(item) { reach } else { Reach::Internal };
            let is_visible = |field: &Field| Reach::of(&field.vis, &field.attrs) >= least;
            [kind, derives(&item.attrs), of_fields(&item.fields, &item.attrs, is_visible)].concat()
        }
        _ => Vec::new(),
    }
}

/// Whether a struct can gain a field without breaking a program.
pub fn is_extensible(item: &ItemStruct) -> bool {
    has_attribute(&item.attrs, "non_exhaustive") || item.fields.iter().any(|field| !is_public(&field.vis))
}

fn of_function(signature: &Signature) -> Vec<String> {
    let Signature { asyncness, unsafety, generics, output, .. } = signature;
    let bounds = &generics.where_clause;
    let inputs = signature.inputs.iter().map(|input| match input {
        FnArg::Receiver(receiver) => {
            let ty = &receiver.ty;
            quote!(self: #ty)
        }
        FnArg::Typed(parameter) => parameter.ty.to_token_stream(),
    });

    let mut properties = vec![text(quote!(#asyncness #unsafety fn #generics (#(#inputs),*) #output #bounds))];
    // A property of its own, since a function may become const.
    properties.extend(signature.constness.map(text));
    properties
}

/// Where a program can write a literal, the set of fields is one property; otherwise each visible field is one.
fn of_fields(fields: &Fields, attributes: &[Attribute], is_visible: impl Fn(&Field) -> bool) -> Vec<String> {
    let visible = fields.members().zip(fields).filter(|(_, field)| is_visible(field));
    let visible: Vec<_> = visible.map(|(name, field)| format!("{}:{}", text(name), text(&field.ty))).collect();

    let has_literal = visible.len() == fields.len() && !has_attribute(attributes, "non_exhaustive");
    if has_literal { vec![set(visible)] } else { visible }
}

fn of_enum(item: &ItemEnum, reach: Reach) -> Vec<String> {
    let mut properties = derives(&item.attrs);
    properties.push(format!("enum{}", generics(&item.generics)));

    for variant in item.variants.iter().filter(|variant| reaches(&variant.attrs, reach)) {
        let fields = of_fields(&variant.fields, &variant.attrs, |_| true);
        properties.extend(fields.iter().map(|fields| format!("{} {fields}", variant.ident)));
    }
    if !has_attribute(&item.attrs, "non_exhaustive") {
        properties.push(format!("exactly {} variants", item.variants.len()));
    }
    properties
}

fn of_trait(item: &ItemTrait, reach: Reach) -> Vec<String> {
    let mut properties = vec![format!("trait{}:{}", generics(&item.generics), text(&item.supertraits))];
    let mut required = Vec::new();
    for member in &item.items {
        let (name, attributes, signature, has_default) = match member {
            TraitItem::Fn(method) => {
                (&method.sig.ident, &method.attrs, of_function(&method.sig).concat(), method.default.is_some())
            }
            TraitItem::Const(constant) => {
                (&constant.ident, &constant.attrs, text(&constant.ty), constant.default.is_some())
            }
            TraitItem::Type(ty) => (&ty.ident, &ty.attrs, text(&ty.bounds), ty.default.is_some()),
            _ => continue,
        };
        if reaches(attributes, reach) {
            properties.push(format!("{name}:{signature}"));
        }
        if !has_default {
            required.push(name.to_string());
        }
    }

    properties.push(format!("requires {}", set(required)));
    properties
}

fn derives(attributes: &[Attribute]) -> Vec<String> {
    let lists = attributes.iter().filter(|attribute| attribute.path().is_ident("derive"));
    let lists = lists.filter_map(|list| list.parse_args_with(Punctuated::<Path, Token![,]>::parse_terminated).ok());
    lists.flatten().map(|derived| format!("impl {}", text(derived))).collect()
}

fn generics(generics: &Generics) -> String {
    let bounds = &generics.where_clause;
    text(quote!(#generics #bounds))
}

fn set(members: Vec<String>) -> String {
    format!("{{{}}}", Vec::from_iter(BTreeSet::from_iter(members)).join(","))
}

/// Tokens without the modules of paths, and without what formatting decides.
fn text(tokens: impl ToTokens) -> String {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';

    let mut text = String::new();
    for token in tokens.to_token_stream().to_string().replace("::", " :: ").split_whitespace() {
        if token == "::" {
            let before = text.trim_end_matches(is_word).len();
            // `Self::Item` keeps its type.
            if text[before..].starts_with(char::is_uppercase) {
                text.push_str(token);
            } else {
                text.truncate(before);
            }
            continue;
        }

        if text.ends_with(is_word) && token.starts_with(is_word) {
            text.push(' ');
        }
        text.push_str(token);
    }
    text.trim_end_matches(',').replace(",>", ">").replace(",)", ")")
}
