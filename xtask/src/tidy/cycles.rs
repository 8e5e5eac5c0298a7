//! The top-level modules of the largest crates import each other in one direction only.

use std::collections::BTreeSet;

use anyhow::Result;
use proc_macro2::{Delimiter, TokenStream};

use super::tokens::{self, inside, is_punct, is_word};

const SOURCES: [&str; 3] = ["apiserver/core/src", "apiserver/server/src", "node/runtime/src"];

/// Pairs of a module and one that it imports.
type Imports = BTreeSet<(String, String)>;

pub fn check() -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for sources in SOURCES {
        let mut imports = Imports::new();
        for (path, code) in tokens::product_code(sources)? {
            let module = path.iter().next().unwrap_or_default().to_string_lossy();
            let is_top_level = path.iter().skip(1).all(|part| part == "mod.rs");
            let roots: &[&str] = if is_top_level { &["crate", "super"] } else { &["crate"] };
            imports.extend(imports_of(module.trim_end_matches(".rs"), roots, code));
        }

        for (module, other) in in_cycles(imports) {
            violations.push(format!("{sources}: the import of {other} in {module} is part of a cycle"));
        }
    }
    Ok(violations)
}

/// `roots` are the words by which this code names the crate.
fn imports_of(module: &str, roots: &[&str], code: TokenStream) -> Imports {
    let mut others = Vec::new();
    tokens::each_level(code, |level| {
        for path in level.windows(4).filter(|path| is_word(&path[0], roots) && is_punct(&path[1], ':')) {
            let list = inside(&path[3], Delimiter::Brace).unwrap_or_else(|| path[3..].to_vec());
            others.extend(tokens::items(&list).map(|item| item[0].to_string()));
        }
    });
    others.into_iter().filter(|other| other != module).map(|other| (module.to_owned(), other)).collect()
}

/// Removes the imports at either end of the graph until none is left there.
fn in_cycles(mut imports: Imports) -> Imports {
    loop {
        let count = imports.len();
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = imports.iter().cloned().unzip();
        imports.retain(|(module, other)| imported.contains(module) && importers.contains(other));
        if imports.len() == count {
            return imports;
        }
    }
}

#[cfg(test)]
mod tests {
    use quote::quote;

    use super::*;

    #[test]
    fn a_cycle_through_a_list_and_a_path_is_found() {
        let mut imports = imports_of("a", &["crate"], quote! { use crate::{b::B, leaf}; });
        imports.extend(imports_of("b", &["crate"], quote! { pub(crate) fn f() { crate::c::f(crate::b::B) } }));
        assert_eq!(in_cycles(imports.clone()), Imports::new());

        imports.extend(imports_of("c", &["crate", "super"], quote! { use super::a; }));
        assert_eq!(in_cycles(imports).len(), 3);
    }
}
