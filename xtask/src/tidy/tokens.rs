//! Rust sources as tokens, for the checks that must also see into macros.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::ToTokens as _;

use super::sources::rust_files;
use crate::build;

/// The files below a directory of the checkout, without their tests. Paths are relative to it.
pub(super) fn product_code(dir: &str) -> Result<Vec<(PathBuf, TokenStream)>> {
    let dir = build::root().join(dir);
    let mut files = Vec::new();
    for path in rust_files(&dir)? {
        let relative = path.strip_prefix(&dir)?;
        if relative.iter().any(|part| ["tests", "testing"].iter().any(|word| part.to_string_lossy().contains(word))) {
            continue;
        }

        let file = syn::parse_file(&fs::read_to_string(&path)?).with_context(|| path.display().to_string())?;
        let items = file.items.iter().map(|item| item.to_token_stream()).filter(|item| !is_for_tests(item));
        files.push((relative.to_owned(), items.collect()));
    }
    Ok(files)
}

fn is_for_tests(item: &TokenStream) -> bool {
    let mut attributes = item.clone().into_iter().filter(|token| inside(token, Delimiter::Bracket).is_some());
    attributes.any(|attribute| attribute.to_string().replace(' ', "") == "[cfg(test)]")
}

/// Calls `visit` with the tokens of the stream, and with those of each group in it. Attributes are left out.
pub(super) fn each_level(stream: TokenStream, mut visit: impl FnMut(&[TokenTree])) {
    let mut pending = vec![stream];
    while let Some(stream) = pending.pop() {
        let tokens: Vec<_> = stream.into_iter().collect();
        visit(&tokens);

        for (index, token) in tokens.iter().enumerate() {
            if let TokenTree::Group(group) = token
                && !tokens[..index].last().is_some_and(|before| is_punct(before, '#'))
            {
                pending.push(group.stream());
            }
        }
    }
}

/// The content of a group with this delimiter.
pub(super) fn inside(token: &TokenTree, delimiter: Delimiter) -> Option<Vec<TokenTree>> {
    match token {
        TokenTree::Group(group) if group.delimiter() == delimiter => Some(group.stream().into_iter().collect()),
        _ => None,
    }
}

/// The comma-separated parts of a list.
pub(super) fn items(tokens: &[TokenTree]) -> impl Iterator<Item = &[TokenTree]> {
    tokens.split(|token| is_punct(token, ',')).filter(|item| !item.is_empty())
}

pub(super) fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

pub(super) fn is_word(token: &TokenTree, words: &[&str]) -> bool {
    matches!(token, TokenTree::Ident(word) if words.iter().any(|wanted| word == wanted))
}

/// The text of tokens that are one string literal.
pub(super) fn string(tokens: &[TokenTree]) -> Option<String> {
    let [TokenTree::Literal(literal)] = tokens else { return None };
    Some(literal.to_string().strip_prefix('"')?.strip_suffix('"')?.to_owned())
}
