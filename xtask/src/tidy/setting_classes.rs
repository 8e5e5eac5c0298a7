//! Each key of config.yaml and each flag of a master's components has exactly one class (`docs/testing/settings.md`).

use std::{collections::BTreeSet, fs};

use anyhow::{Context as _, Result};

use crate::build;

const CLASSES: &str = "installer/core/src/setting_classes.txt";
const CONFIG: &str = "installer/src/machine/config.rs";
/// A test keeps it equal to the code.
const FLAGS: &str = "docs/flags.md";
/// Each component's command, and its key in `args`.
const COMPONENTS: [(&str, &str); 5] = [
    ("store", "store"),
    ("apiserver", "apiserver"),
    ("scheduler", "scheduler"),
    ("controllers", "controllers"),
    ("cloud-controller", "cloudController"),
];

pub fn check() -> Result<Vec<String>> {
    let read =
        |path: &str| fs::read_to_string(build::root().join(path)).with_context(|| format!("failed to read {path}"));
    Ok(violations(&read(CLASSES)?, &read(CONFIG)?, &read(FLAGS)?))
}

fn violations(classes: &str, config: &str, flags_page: &str) -> Vec<String> {
    let mut unclassed: BTreeSet<String> = keys(config, "Config", "").into_iter().chain(flags(flags_page)).collect();
    for (_, key) in COMPONENTS {
        unclassed.remove(&format!("args.{key}"));
    }

    let mut violations = Vec::new();
    for name in classes.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_whitespace().next())
    {
        if !unclassed.remove(name) {
            violations.push(format!("{CLASSES}: {name} is no setting, or has two lines"));
        }
    }
    violations.extend(unclassed.iter().map(|name| format!("{CLASSES}: class {name} as harmless, trial or refused")));
    violations
}

/// The keys of a struct in `source`; a field that is another such struct stands for its keys. The structs do not recurse.
fn keys(source: &str, name: &str, prefix: &str) -> Vec<String> {
    let Some((_, rest)) = source.split_once(&format!("pub struct {name} {{\n")) else { return Vec::new() };
    let mut found = Vec::new();
    let mut renamed = None;

    for line in rest.lines().take_while(|line| *line != "}") {
        if let Some((_, attribute)) = line.split_once("rename = \"") {
            renamed = attribute.split('"').next().map(str::to_owned);
        }
        let Some((field, kind)) = line.trim().strip_prefix("pub ").and_then(|line| line.split_once(": ")) else {
            continue;
        };

        let key = format!("{prefix}{}", renamed.take().unwrap_or_else(|| camel_case(field)));
        let inner = keys(source, kind.trim_start_matches("Option<").trim_end_matches([',', '>']), &format!("{key}."));
        found.extend(if inner.is_empty() { vec![key] } else { inner });
    }
    found
}

fn camel_case(field: &str) -> String {
    let mut words = field.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| format!("{name}{}{}", word[..1].to_uppercase(), &word[1..]))
}

fn flags(page: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut component = None;
    for line in page.lines() {
        if line.starts_with('#') {
            component = COMPONENTS.iter().find(|(command, _)| line == format!("## `xebec {command}`"));
        } else if let Some((_, key)) = component
            && let Some((flag, _)) = line.strip_prefix("| `--").and_then(|rest| rest.split_once('`'))
        {
            found.push(format!("args.{key}.{flag}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "pub struct Config {\n    pub data_dir: PathBuf,\n    pub s3: Option<S3>,\n}\n\
        pub struct S3 {\n    #[serde(rename = \"keyID\")]\n    pub key_id: String,\n}\n";
    const PAGE: &str = "## `xebec store`\n| `--name` | a |\n### `xebec store check`\n| `--deep` | b |\n";

    #[test]
    fn a_setting_without_a_class_and_a_class_without_a_setting_are_reported() {
        let complete = "# Comment\ndataDir refused\ns3.keyID trial\n\nargs.store.name refused a\n";
        assert_eq!(violations(complete, SOURCE, PAGE), Vec::<String>::new());

        let found = violations("dataDir refused\ngone trial\n", SOURCE, PAGE).join("\n");
        for part in ["gone is no setting", "class s3.keyID as", "class args.store.name as"] {
            assert!(found.contains(part), "{found}");
        }
    }
}
