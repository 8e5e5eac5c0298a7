//! `cargo xtask test --changed`: the packages whose tests a change can affect.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use xebec_machine::shell;

use crate::{build, dependency_tree};

/// What decides how every package is built or tested.
const SHARED: [&str; 11] = [
    "Cargo.toml",
    "Cargo.lock",
    "rust-toolchain.toml",
    ".cargo",
    ".config",
    "xtask/features",
    "xtask/src/build.rs",
    "xtask/src/dashboard.rs",
    "xtask/src/failpoints/build.rs",
    "xtask/src/rocksdb.rs",
    "xtask/src/tests",
];

struct Package {
    name: String,
    /// Relative to the checkout.
    dir: PathBuf,
    /// The packages of the workspace that it or its tests depend on.
    dependencies: Vec<String>,
}

/// The affected packages. The change is all that differs from the last commit that the checkout shares with `base`, committed or not.
pub fn packages(base: &str) -> Result<BTreeSet<String>> {
    Ok(affected(&workspace()?, &changed_files_and_readers(&build::root(), base)?))
}

/// Sources read files beyond their package, such as a page of the manual or another crate's test support. So a source that names a
/// changed file counts as changed too.
fn changed_files_and_readers(checkout: &Path, base: &str) -> Result<BTreeSet<PathBuf>> {
    let git = |args: &[&str]| shell::run("git", &[&["-C", &checkout.to_string_lossy()], args].concat());

    let fork = git(&["merge-base", "HEAD", base])
        .with_context(|| format!("--changed: {base} is no commit of this checkout"))?;
    let changed = git(&["diff", "-z", "--name-only", "--no-renames", fork.trim()])?;
    let new = git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
    let mut files: BTreeSet<_> = paths(&changed).chain(paths(&new)).collect();

    for file in files.clone() {
        files.extend(sources_matching(checkout, &mention_of(&file))?);
    }
    Ok(files)
}

fn sources_matching(checkout: &Path, pattern: &str) -> Result<Vec<PathBuf>> {
    const NO_MATCH: i32 = 1;

    let mut grep = Command::new("git");
    grep.current_dir(checkout).args(["grep", "-zlE", "-e", pattern, "--", "*.rs"]);
    let output = grep.output().context("failed to run git")?;
    ensure!(
        output.status.success() || output.status.code() == Some(NO_MATCH),
        "git grep failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(paths(&String::from_utf8_lossy(&output.stdout)).collect())
}

/// Splits what git prints with `-z`.
fn paths(list: &str) -> impl Iterator<Item = PathBuf> {
    list.split_terminator('\0').map(PathBuf::from)
}

/// A pattern for the end of a string that names the file by its last two parts, or names its folder.
fn mention_of(file: &Path) -> String {
    let escaped =
        |path: &Path| path.to_string_lossy().replace(|c: char| !c.is_alphanumeric() && !"/_-".contains(c), ".");
    let parts: Vec<_> = file.iter().collect();
    let end = PathBuf::from_iter(&parts[parts.len().saturating_sub(2)..]);

    let is_source = file.extension().is_some_and(|extension| extension == "rs");
    match file.parent().filter(|dir| !is_source && dir.iter().count() > 1) {
        Some(dir) => format!("({}|{}/?)\"", escaped(&end), escaped(dir)),
        None => format!("{}\"", escaped(&end)),
    }
}

fn workspace() -> Result<Vec<Package>> {
    let root = build::root();
    let mut packages = Vec::new();
    for package in dependency_tree::packages(&["--no-deps"])? {
        let manifest = Path::new(package["manifest_path"].as_str().unwrap_or_default());
        // The dependencies of `xebec-features` are for no platform: they only unify features.
        let is_ours =
            |dependency: &&serde_json::Value| dependency["path"].is_string() && dependency["target"] != "cfg(any())";
        let ours = package["dependencies"].as_array().into_iter().flatten().filter(is_ours);

        packages.push(Package {
            name: package["name"].as_str().unwrap_or_default().to_owned(),
            dir: manifest.strip_prefix(&root)?.parent().unwrap_or(manifest).to_owned(),
            dependencies: ours.filter_map(|dependency| dependency["name"].as_str().map(str::to_owned)).collect(),
        });
    }
    Ok(packages)
}

/// The packages that have one of the files, and all that depend on them.
fn affected(packages: &[Package], files: &BTreeSet<PathBuf>) -> BTreeSet<String> {
    if files.iter().any(|file| SHARED.iter().any(|shared| file.starts_with(shared))) {
        return packages.iter().map(|package| package.name.clone()).collect();
    }

    // A package may lie in the folder of another.
    let owner = |file: &PathBuf| {
        let around = packages.iter().filter(|package| file.starts_with(&package.dir));
        around.max_by_key(|package| package.dir.iter().count()).map(|package| package.name.clone())
    };
    let mut affected: BTreeSet<_> = files.iter().filter_map(owner).collect();

    let mut pending = Vec::from_iter(affected.clone());
    while let Some(name) = pending.pop() {
        for dependent in packages.iter().filter(|package| package.dependencies.contains(&name)) {
            if affected.insert(dependent.name.clone()) {
                pending.push(dependent.name.clone());
            }
        }
    }
    affected
}

#[cfg(test)]
mod tests {
    use super::*;

    fn affected_by(files: &[&str]) -> Vec<String> {
        let package = |name: &str, dir: &str, dependencies: &[&str]| Package {
            name: name.into(),
            dir: dir.into(),
            dependencies: dependencies.iter().map(ToString::to_string).collect(),
        };
        let packages = [
            package("api", "api", &[]),
            package("cached-pod", "api/cached-pod", &["api"]),
            package("cli", "cli", &["cached-pod", "store"]),
            package("store", "store/server", &[]),
        ];
        Vec::from_iter(affected(&packages, &files.iter().map(PathBuf::from).collect()))
    }

    #[test]
    fn a_file_affects_its_innermost_package_and_all_that_depend_on_it() {
        assert_eq!(affected_by(&["api/schema/kubernetes.rules"]), ["api", "cached-pod", "cli"]);
        assert_eq!(affected_by(&["api/cached-pod/src/lib.rs"]), ["cached-pod", "cli"]);
        assert_eq!(affected_by(&["docs/install.md", "apiary.txt"]), [""; 0]);
    }

    #[test]
    fn a_source_that_reads_an_edited_deleted_or_new_file_counts_as_changed() {
        let checkout = tempfile::tempdir().unwrap();
        let script = r#"cd "$0"; mkdir -p docs examples/shop examples/blog; touch docs/a.md examples/shop/a.yaml
            echo '"../docs/a.md"' >edited.rs; echo '"../examples/shop/a.yaml"' >deleted.rs
            echo '"../examples/blog"' >new.rs; echo '"../docs/b.md"' >other.rs
            git init -q; git add .; git -c user.name=test -c user.email=test@example.com commit -qm first
            echo more >docs/a.md; rm examples/shop/a.yaml; touch examples/blog/a.yaml unread.txt"#;
        shell::run("sh", &["-ec", script, &checkout.path().to_string_lossy()]).unwrap();

        let files = changed_files_and_readers(checkout.path(), "HEAD").unwrap();
        let sources: Vec<_> = files.iter().filter_map(|file| file.to_str()?.strip_suffix(".rs")).collect();
        assert_eq!(sources, ["deleted", "edited", "new"]);
    }

    #[test]
    fn the_lock_file_affects_every_package() {
        assert_eq!(affected_by(&["Cargo.lock"]).len(), 4);
    }

    #[test]
    fn a_source_is_found_by_its_name_and_data_also_by_its_folder() {
        assert_eq!(mention_of("apiserver/server/src/testing/member.rs".as_ref()), r#"testing/member.rs""#);
        assert_eq!(mention_of("docs/flags.md".as_ref()), r#"docs/flags.md""#);
        assert_eq!(mention_of("examples/guestbook/a+b.yaml".as_ref()), r#"(guestbook/a.b.yaml|examples/guestbook/?)""#);
    }
}
