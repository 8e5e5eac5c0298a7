//! The steps of a build: copy the pages, write their contents, run mdBook, and check its output.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};

use super::{contents, links};
use crate::{
    build::{root, run_visibly, target_dir},
    conformance::programs::rust_program,
    dist::DOCS,
};

const MDBOOK_VERSION: &str = "0.5.2";

/// Builds the site in `target/docs/site`, and fails on a broken link or a page that no index lists.
pub fn build() -> Result<()> {
    let mdbook = rust_program("mdbook", "mdbook", MDBOOK_VERSION)?;

    let book = target_dir().join("docs");
    let source = book.join("src");
    if book.exists() {
        fs::remove_dir_all(&book)?;
    }
    fs::create_dir_all(&source)?;
    run_visibly(Command::new("cp").current_dir(root()).arg("-r").args(DOCS).arg(&source))?;

    let summary = contents::summary(&read_tree(&source, "md")?)?;
    fs::write(source.join("SUMMARY.md"), summary)?;
    fs::write(book.join("book.toml"), include_str!("book.toml"))?;
    fs::write(book.join("site.css"), include_str!("site.css"))?;
    run_visibly(Command::new(mdbook).arg("build").arg(&book))?;

    let site = book.join("site");
    let broken = links::broken(&read_tree(&site, "html")?, |path| site.join(path).is_file());
    ensure!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));

    println!("{}", site.join("index.html").display());
    Ok(())
}

/// The text of each file with this extension, by its path below `top`.
fn read_tree(top: &Path, extension: &str) -> Result<BTreeMap<String, String>> {
    let mut texts = BTreeMap::new();
    let mut dirs = vec![top.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                let text = fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
                texts.insert(path.strip_prefix(top)?.display().to_string(), text);
            }
        }
    }
    Ok(texts)
}
