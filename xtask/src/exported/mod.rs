//! The promise to programs: every item that a release exported keeps its signature (docs/compatibility.md).
//!
//! `xtask/exported/` has a file for each released crate, with a line for each exported path. The line lists, separated by tabs,
//! the properties that a program may rely on. The check is that the sources still have each of them, and that what they
//! add follows the rule in [`additions`].
//!
//! What is `#[doc(hidden)]`, or only reachable through a module or a crate that is, is internal: it is not exported, and never
//! enters the records.

mod additions;
mod describe;
mod modules;
mod paths;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::{
    build::{self, Profile},
    dependency_tree,
};
use modules::{Modules, Reach};

const RECORDS: &str = "xtask/exported";

/// The properties of each exported path.
type Items = BTreeMap<String, BTreeSet<String>>;

/// The released items that this checkout has changed or removed, and the new ones that are not fit to be released.
pub fn check() -> Result<Vec<String>> {
    let released = released()?;
    let modules = read(&build::root())?;
    Ok([breaks(&released, &modules), additions::violations(&released, &modules)].concat())
}

fn released() -> Result<Items> {
    let mut released = Items::new();
    for entry in fs::read_dir(build::root().join(RECORDS))? {
        let path = entry?.path();
        let krate = path.file_stem().unwrap_or_default().to_string_lossy();
        for line in fs::read_to_string(&path)?.lines() {
            let mut columns = line.split('\t');
            let item = columns.next().unwrap_or_default();
            released.insert(format!("{krate}::{item}"), columns.map(str::to_owned).collect());
        }
    }
    Ok(released)
}

/// Records what a checkout exports as released.
pub fn record(checkout: &Path) -> Result<()> {
    let items = promises(&released()?, &read(checkout)?)?;

    let mut files: BTreeMap<&str, String> = BTreeMap::new();
    for (path, properties) in &items {
        let (krate, item) = path.split_once("::").expect("a path begins with its crate");
        let columns: Vec<_> = [item].into_iter().chain(properties.iter().map(String::as_str)).collect();
        files.entry(krate).or_default().push_str(&(columns.join("\t") + "\n"));
    }

    let dir = build::root().join(RECORDS);
    fs::create_dir_all(&dir)?;
    for (krate, text) in &files {
        fs::write(dir.join(format!("{krate}.tsv")), text)?;
    }
    println!("recorded {} items of {} crates in {RECORDS}", items.len(), files.len());
    Ok(())
}

/// What a release of `modules` promises: all that it exports, and what earlier releases did, even if that is hidden now.
fn promises(released: &Items, modules: &Modules) -> Result<Items> {
    let breaks = breaks(released, modules);
    ensure!(breaks.is_empty(), "the checkout breaks an earlier release:\n{}", breaks.join("\n"));

    let renames = modules.renamed_types();
    let mut items = describe::items(modules, Reach::Exported);
    for (path, promised) in released {
        let properties = items.entry(path.clone()).or_default();
        let present: BTreeSet<_> = properties.iter().map(|property| with_new_names(property, &renames)).collect();
        let hidden = promised.iter().filter(|property| !present.contains(&with_new_names(property, &renames)));
        properties.extend(hidden.cloned());
    }
    Ok(items)
}

fn breaks(released: &Items, modules: &Modules) -> Vec<String> {
    // Hiding a released item breaks no program, and does not end the promise.
    let current = describe::items(modules, Reach::Internal);
    let renames = modules.renamed_types();

    let mut breaks = Vec::new();
    for (path, promised) in released {
        let Some(properties) = current.get(path) else {
            breaks.push(format!("{path} was released and is gone: leave a deprecated alias"));
            continue;
        };

        let properties: BTreeSet<_> = properties.iter().map(|property| with_new_names(property, &renames)).collect();
        for property in promised {
            if !properties.contains(&with_new_names(property, &renames)) {
                breaks
                    .push(format!("{path} was released with `{property}`: keep that, and write an internal successor"));
            }
        }
    }
    breaks
}

/// A signature may name a type by its new name, if the old one is an alias of it.
fn with_new_names(property: &str, renames: &BTreeMap<String, String>) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let rename = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        format!("{}{}", renames.get(word).map_or(word, String::as_str), &piece[word.len()..])
    };
    property.split_inclusive(is_separator).map(rename).collect()
}

fn read(checkout: &Path) -> Result<Modules> {
    let manifest = format!("--manifest-path={}", fs::canonicalize(checkout)?.join("Cargo.toml").display());
    let mut modules = Modules::new(generated_code()?);
    for package in dependency_tree::packages(&["--no-deps", &manifest])? {
        for target in package["targets"].as_array().into_iter().flatten() {
            let name = target["name"].as_str().unwrap_or_default();
            if target["kind"][0] == "lib" && name.starts_with("xebec_") {
                modules.add_crate(name, target["src_path"].as_str().unwrap_or_default().as_ref())?;
            }
        }
    }
    Ok(modules)
}

/// The directory of the code that is generated from this checkout's `.proto` files: a new field there is a break too.
fn generated_code() -> Result<PathBuf> {
    let arguments = ["build", "--package=xebec-proto", "--message-format=json"];
    let output = Profile::Dev.cargo_without_linking(&arguments)?.output().context("cannot run cargo")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let messages = String::from_utf8(output.stdout)?;
    let out_dir = |line: &str| {
        let message: Value = serde_json::from_str(line).ok()?;
        let dir = message["out_dir"].as_str()?;
        message["package_id"].as_str()?.contains("#xebec-proto@").then(|| dir.into())
    };
    messages.lines().find_map(out_dir).context("cargo reported no build script of xebec-proto")
}
