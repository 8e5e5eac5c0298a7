//! The properties of exported items that programs rely on, as text.
//!
//! Parameter names and the modules of types are left out, so that both may change.

use std::collections::{BTreeMap, BTreeSet};

use quote::{ToTokens, quote};
use syn::{
    Attribute, Fields, FnArg, Generics, ImplItem, Item, ItemEnum, ItemImpl, ItemTrait, Path, Signature, Token,
    TraitItem, punctuated::Punctuated,
};

use super::{
    Items,
    modules::{Definition, Modules, Segments, has_attribute, is_for_tests, is_public},
};

/// A module may re-export one of its ancestors.
const MODULE_DEPTH_MAX: usize = 8;

/// Every path that another crate can name.
pub fn exported(modules: &Modules) -> Items {
    let mut walk = Walk { modules, impls: modules.impls(), items: Items::new() };
    for root in modules.crates() {
        walk.module(&root[0], root, 0);
    }
    walk.items
}

struct Walk<'a> {
    modules: &'a Modules,
    impls: BTreeMap<Segments, Vec<&'a ItemImpl>>,
    items: Items,
}

impl Walk<'_> {
    fn add(&mut self, path: &str, properties: impl IntoIterator<Item = String>) {
        self.items.entry(path.to_owned()).or_default().extend(properties);
    }

    fn module(&mut self, exported_as: &str, module: &[String], depth: usize) {
        for (name, definitions) in self.modules.public(module) {
            let path = format!("{exported_as}::{name}");
            self.add(&path, []);

            for definition in definitions {
                match definition {
                    Definition::Module(inner) if depth < MODULE_DEPTH_MAX => self.module(&path, &inner, depth + 1),
                    Definition::Module(_) => {}
                    Definition::Item(at, item) => {
                        self.add(&path, of_item(item));
                        for block in self.impls.get(&at).cloned().unwrap_or_default() {
                            self.impl_block(&path, block);
                        }
                    }
                }
            }
        }
    }

    fn impl_block(&mut self, path: &str, block: &ItemImpl) {
        if let Some((_, implemented, _)) = &block.trait_ {
            return self.add(path, [format!("impl {}", text(implemented))]);
        }

        for member in &block.items {
            match member {
                ImplItem::Fn(method) if is_public(&method.vis) && !is_for_tests(&method.attrs) => {
                    self.add(&format!("{path}::{}", method.sig.ident), of_function(&method.sig));
                }
                ImplItem::Const(constant) if is_public(&constant.vis) => {
                    self.add(&format!("{path}::{}", constant.ident), [format!("const {}", text(&constant.ty))]);
                }
                _ => {}
            }
        }
    }
}

fn of_item(item: &Item) -> Vec<String> {
    match item {
        Item::Const(item) => vec![format!("const {}", text(&item.ty))],
        Item::Static(item) => vec![format!("static {}", text(&item.ty))],
        Item::Type(item) => vec![format!("type{}={}", generics(&item.generics), text(&item.ty))],
        Item::Fn(item) => of_function(&item.sig),
        Item::Macro(item) => vec![text(&item.mac.tokens)],
        Item::Enum(item) => of_enum(item),
        Item::Trait(item) => of_trait(item),
        Item::Struct(item) => {
            let kind = vec![format!("struct{}", generics(&item.generics))];
            [kind, derives(&item.attrs), of_fields(&item.fields, &item.attrs, is_public)].concat()
        }
        _ => Vec::new(),
    }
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
fn of_fields(fields: &Fields, attributes: &[Attribute], is_visible: fn(&syn::Visibility) -> bool) -> Vec<String> {
    let visible = fields.members().zip(fields).filter(|(_, field)| is_visible(&field.vis));
    let visible: Vec<_> = visible.map(|(name, field)| format!("{}:{}", text(name), text(&field.ty))).collect();

    let has_literal = visible.len() == fields.len() && !has_attribute(attributes, "non_exhaustive");
    if has_literal { vec![set(visible)] } else { visible }
}

fn of_enum(item: &ItemEnum) -> Vec<String> {
    let mut properties = derives(&item.attrs);
    properties.push(format!("enum{}", generics(&item.generics)));

    for variant in &item.variants {
        let fields = of_fields(&variant.fields, &variant.attrs, |_| true);
        properties.extend(fields.iter().map(|fields| format!("{} {fields}", variant.ident)));
    }
    if !has_attribute(&item.attrs, "non_exhaustive") {
        properties.push(format!("exactly {} variants", item.variants.len()));
    }
    properties
}

fn of_trait(item: &ItemTrait) -> Vec<String> {
    let mut properties = vec![format!("trait{}:{}", generics(&item.generics), text(&item.supertraits))];
    let mut required = Vec::new();
    for member in &item.items {
        let (name, signature, has_default) = match member {
            TraitItem::Fn(method) => (&method.sig.ident, of_function(&method.sig).concat(), method.default.is_some()),
            TraitItem::Const(constant) => (&constant.ident, text(&constant.ty), constant.default.is_some()),
            TraitItem::Type(ty) => (&ty.ident, text(&ty.bounds), ty.default.is_some()),
            _ => continue,
        };
        properties.push(format!("{name}:{signature}"));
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
