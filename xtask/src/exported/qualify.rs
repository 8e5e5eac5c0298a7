//! Rewrites the types of a signature as another crate would name them.

use std::collections::BTreeMap;

use quote::ToTokens;
use syn::{
    GenericArgument, Item, ItemType, Lifetime, Path, PathArguments, Type, parse_quote,
    visit_mut::{self, VisitMut},
};

use super::modules::{Definition, Modules, Segments, segments};

/// An exported path of each item, by the path at which it is defined.
pub type ExportedPaths = BTreeMap<Segments, Segments>;

/// The module in which a signature is written.
#[derive(Clone)]
pub struct Scope<'a> {
    pub modules: &'a Modules,
    pub exported: &'a ExportedPaths,
    pub module: Segments,
    /// What `Self` stands for, outside a trait.
    pub self_type: Option<Type>,
}

impl Scope<'_> {
    /// A copy of `node` with absolute paths, or `None` if it names an item that is not exported.
    pub fn qualify<T: Clone>(&self, node: &T, visit: impl FnOnce(&mut dyn VisitMut, &mut T)) -> Option<T> {
        let mut node = node.clone();
        let mut qualifier = Qualifier { scope: self, is_nameable: true };
        visit(&mut qualifier, &mut node);
        qualifier.is_nameable.then_some(node)
    }

    pub fn of_type(&self, ty: &Type) -> Option<Type> {
        self.qualify(ty, |visitor, ty| visitor.visit_type_mut(ty))
    }

    /// The type, trait or constant of the crates that `path` names.
    fn item(&self, path: &[String]) -> Option<(Segments, &Item)> {
        self.modules.resolve(&self.module, path, 0).into_iter().find_map(|definition| match definition {
            Definition::Item(origin, item) if !matches!(item, Item::Fn(_)) => Some((origin, item)),
            _ => None,
        })
    }

    /// What a private alias stands for, with the arguments that it is given.
    fn expand(&self, origin: &[String], alias: &ItemType, arguments: &PathArguments) -> Option<Type> {
        let own = Self { module: origin[..origin.len() - 1].to_vec(), ..self.clone() };
        let mut expanded = own.of_type(&alias.ty)?;

        let mut given = Vec::new();
        let mut lifetimes = Vec::new();
        if let PathArguments::AngleBracketed(list) = arguments {
            for argument in &list.args {
                match argument {
                    GenericArgument::Type(ty) => given.push(self.of_type(ty)?),
                    GenericArgument::Lifetime(lifetime) => lifetimes.push(lifetime.clone()),
                    _ => {}
                }
            }
        }

        let mut substitution = Substitution::default();
        for (index, parameter) in alias.generics.lifetimes().enumerate() {
            let argument = lifetimes.get(index).cloned().unwrap_or_else(|| parse_quote!('_));
            substitution.lifetimes.insert(parameter.lifetime.clone(), argument);
        }
        for (index, parameter) in alias.generics.type_params().enumerate() {
            let argument = given.get(index).cloned().or_else(|| own.of_type(&parameter.default.as_ref()?.1))?;
            substitution.types.insert(parameter.ident.to_string(), argument);
        }
        substitution.visit_type_mut(&mut expanded);
        Some(expanded)
    }
}

struct Qualifier<'a> {
    scope: &'a Scope<'a>,
    is_nameable: bool,
}

impl VisitMut for Qualifier<'_> {
    fn visit_type_mut(&mut self, ty: &mut Type) {
        let Type::Path(named) = ty else { return visit_mut::visit_type_mut(self, ty) };
        if let Some(self_type) = &self.scope.self_type
            && named.path.is_ident("Self")
        {
            *ty = self_type.clone();
            return;
        }

        // `<T as Trait>::Item`: the trait's path may change its length.
        if let Some(qualified) = &mut named.qself {
            self.visit_type_mut(&mut qualified.ty);
            let mut segments = std::mem::take(&mut named.path.segments).into_iter();
            named.path.segments = segments.by_ref().take(qualified.position).collect();
            self.visit_path_mut(&mut named.path);

            qualified.position = named.path.segments.len();
            named.path.segments.extend(segments);
            return;
        }

        match (self.scope.item(&segments(&named.path)), named.path.segments.last()) {
            (Some((origin, Item::Type(alias))), Some(last)) if !self.scope.exported.contains_key(&origin) => {
                match self.scope.expand(&origin, alias, &last.arguments) {
                    Some(expanded @ Type::TraitObject(_)) => *ty = parse_quote!((#expanded)),
                    Some(expanded) => *ty = expanded,
                    None => self.is_nameable = false,
                }
            }
            _ => self.visit_path_mut(&mut named.path),
        }
    }

    fn visit_path_mut(&mut self, path: &mut Path) {
        visit_mut::visit_path_mut(self, path);
        if path.leading_colon.is_some() {
            return;
        }

        let written = segments(path);
        for length in (1..=written.len()).rev() {
            if let Some((origin, _)) = self.scope.item(&written[..length]) {
                match self.scope.exported.get(&origin) {
                    Some(exported) => replace_prefix(path, length, exported),
                    None => self.is_nameable = false,
                }
                return;
            }
        }

        match self.scope.modules.foreign_path(&self.scope.module, &written) {
            Some(absolute) => replace_prefix(path, written.len(), &absolute),
            None => self.is_nameable = false,
        }
    }
}

/// Keeps the generic arguments of the last segment that it replaces.
fn replace_prefix(path: &mut Path, length: usize, prefix: &[String]) {
    let mut replaced = path_of(prefix);
    if let Some(last) = replaced.segments.last_mut() {
        last.arguments = path.segments[length - 1].arguments.clone();
    }
    replaced.segments.extend(path.segments.iter().skip(length).cloned());
    *path = replaced;
}

pub fn path_of(segments: &[String]) -> Path {
    syn::parse_str(&segments.join("::")).expect("the segments come from parsed paths")
}

/// Replaces an alias's parameters.
#[derive(Default)]
struct Substitution {
    types: BTreeMap<String, Type>,
    lifetimes: BTreeMap<Lifetime, Lifetime>,
}

impl VisitMut for Substitution {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if let Some(argument) = self.lifetimes.get(lifetime) {
            *lifetime = argument.clone();
        }
    }

    fn visit_type_mut(&mut self, ty: &mut Type) {
        match self.types.get(&ty.to_token_stream().to_string()) {
            Some(argument) => *ty = argument.clone(),
            None => visit_mut::visit_type_mut(self, ty),
        }
    }
}
