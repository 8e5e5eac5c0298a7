//! A misspelt name in a JSON lookup reads as "absent". So each path that the code spells out must exist in the schema: in
//! `object["a"]["b"]`, in the functions of `xebec_api::meta`, and in validation's dotted paths. Names also reach lookups
//! through tables, so any literal in camel case must be a field's name too.

use std::{collections::BTreeSet, fs, slice};

use anyhow::Result;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::{
    sources::files_with_extension,
    tokens::{self, inside, is_punct, is_word, string},
};
use crate::build;

const SOURCES: [&str; 7] = [
    "api/src",
    "apiserver/core/src",
    "apiserver/server/src",
    "controllers/core/src",
    "controllers/runtime/src",
    "node/core/src",
    "scheduler/core/src",
];
const OTHER_NAMES: &str = include_str!("other_names.txt");
/// Functions that take a path as `&["a", "b"]`.
const PATH_FUNCTIONS: [&str; 9] = ["get", "get_mut", "str_at", "i64_at", "bool_at", "list_at", "set", "push", "remove"];
/// Functions whose first string is a path as `"a.b"`.
const DOTTED_FUNCTIONS: [&str; 17] = [
    "at",
    "aliased",
    "changed",
    "each",
    "flag",
    "get",
    "get_mut",
    "has",
    "immutable",
    "is_false",
    "is_true",
    "items",
    "list",
    "lookup",
    "number",
    "text",
    "texts",
];
/// Types whose content the schema does not describe.
const OPEN_TYPES: [&str; 4] = ["{}", "runtime.RawExtension", "apiextensions.v1.JSONSchemaPropsOr", "meta.v1.FieldsV1"];

/// A lookup's steps; `None` for one that is computed.
type Path = Vec<Option<String>>;

pub fn check() -> Result<Vec<String>> {
    let schema = Schema::read()?;
    let mut violations = Vec::new();
    for dir in SOURCES {
        for (file, code) in tokens::product_code(dir)? {
            let file = format!("{dir}/{}", file.display());
            if other_names().any(|prefix| prefix.contains('/') && file.starts_with(prefix)) {
                continue;
            }

            for path in schema.unknown_paths(code) {
                let remedy = "correct it, or add it to xtask/src/tidy/other_names.txt";
                violations.push(format!("{file}: no Kubernetes type has `{path}`; {remedy}"));
            }
        }
    }
    Ok(violations)
}

struct Field {
    owner: String,
    name: String,
    /// Without the marks of pointers and lists.
    of_type: String,
    is_inline: bool,
}

struct Schema(Vec<Field>);

impl Schema {
    fn read() -> Result<Self> {
        let mut fields = Vec::new();
        for file in files_with_extension(&build::root().join("api/schema"), "schema")? {
            let text = fs::read_to_string(file)?;
            let mut owner = "";
            for line in text.lines() {
                match line.split(' ').collect::<Vec<_>>()[..] {
                    ["T", name, ..] => owner = name,
                    ["F", name, _, of_type, ref marks @ ..] => fields.push(Field {
                        owner: owner.to_owned(),
                        name: name.to_owned(),
                        of_type: of_type.trim_start_matches(['*', '[', ']']).to_owned(),
                        is_inline: marks.contains(&"inline"),
                    }),
                    _ => {}
                }
            }
        }
        Ok(Self(fields))
    }

    fn unknown_paths(&self, code: TokenStream) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        tokens::each_level(code, |level| paths.extend((0..level.len()).filter_map(|index| path_at(&level[index..]))));

        let mut unknown = BTreeSet::new();
        for part in paths.iter().flat_map(|path| path.split(Option::is_none)) {
            // A key with other characters is a label's or the like.
            let names = part.iter().flatten().map(String::as_str);
            let names: Vec<&str> = names.take_while(|name| is_name(name) && !is_other(name)).collect();
            if !self.has_path(None, &names) && !is_other(&names.join(".")) {
                unknown.insert(names.join("."));
            }
        }
        unknown
    }

    /// Whether the path exists in the type `owner`, or with `None` in any type.
    fn has_path(&self, owner: Option<&str>, path: &[&str]) -> bool {
        let Some((name, rest)) = path.split_first() else { return true };
        if owner.is_some_and(|owner| OPEN_TYPES.iter().any(|open| owner.starts_with(open))) {
            return true;
        }

        let mut fields = self.0.iter().filter(|field| owner.is_none_or(|owner| field.owner == owner));
        fields.any(|field| match field.is_inline {
            true => owner.is_some() && self.has_path(Some(&field.of_type), path),
            false => field.name == *name && self.has_path(Some(&field.of_type), rest),
        })
    }
}

fn other_names() -> impl Iterator<Item = &'static str> {
    OTHER_NAMES.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace)
}

fn is_other(name: &str) -> bool {
    other_names().any(|other| other == name)
}

fn is_name(text: &str) -> bool {
    text.len() > 1 && text.starts_with(char::is_lowercase) && text.chars().all(|each| each.is_ascii_alphanumeric())
}

/// The path of the lookup that begins with the first token.
fn path_at(tokens: &[TokenTree]) -> Option<Path> {
    let (first, rest) = tokens.split_first()?;
    if let Some(text) = string(slice::from_ref(first)) {
        let is_camel_case = is_name(&text) && text.contains(char::is_uppercase);
        return is_camel_case.then(|| vec![Some(text)]);
    }

    if let Some(arguments) = inside(rest.first()?, Delimiter::Parenthesis) {
        return tokens::items(&arguments).take(2).find_map(|argument| match argument {
            [reference, list] if is_punct(reference, '&') && is_word(first, &PATH_FUNCTIONS) => {
                Some(tokens::items(&inside(list, Delimiter::Bracket)?).map(string).collect())
            }
            _ if is_word(first, &DOTTED_FUNCTIONS) => {
                let dotted = string(argument).filter(|text| !text.contains('/') && !text.ends_with(".io"))?;
                Some(dotted.split('.').map(|name| Some(name.to_owned())).collect())
            }
            _ => None,
        });
    }

    let is_operand =
        matches!(first, TokenTree::Ident(_)) || is_punct(first, '?') || inside(first, Delimiter::Parenthesis).is_some();
    let indexes = rest.iter().map_while(|token| inside(token, Delimiter::Bracket));
    (is_operand && !is_word(first, &["in", "let", "return"])).then(|| indexes.map(|index| string(&index)).collect())
}

#[cfg(test)]
mod tests {
    use quote::quote;

    use super::*;

    #[test]
    fn every_field_that_the_code_looks_up_is_in_the_schema() {
        assert_eq!(check().unwrap(), [""; 0]);
    }

    #[test]
    fn misspelt_and_misplaced_names_are_found() {
        let code = quote! {
            context(container)["priviledged"] == pod["spec"]["nodeSelector"]["any"];
            meta::list_at(context, &["capabilities", "added"]);
            cursor.has("status.hostNetwork") && cursor.has("livenessProbe.httpGet.host");
            ["hostPid", "hostIPC"].map(|field| spec[field]);
        };
        let found = Schema::read().unwrap().unknown_paths(code);
        assert_eq!(Vec::from_iter(found), ["capabilities.added", "hostPid", "priviledged", "status.hostNetwork"]);
    }
}
