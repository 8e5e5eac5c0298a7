//! The manual lists exactly the feature gates that `kubernetes.gates` calls `missing`, each with the releases that lack it.

use std::{collections::BTreeSet, fs};

use anyhow::{Context as _, Result};

use crate::build;

const GATES: &str = "api/schema/kubernetes.gates";
const PAGE: &str = "docs/kubernetes-compatibility.md";
/// The section of the page whose list items have the form ``- **Label:** `Gate`, `Gate`.``
const HEADING: &str = "### Feature gates\n";

/// Pairs of a gate and the label of its list.
type Listing = BTreeSet<(String, String)>;

pub fn check() -> Result<Vec<String>> {
    let read =
        |path: &str| fs::read_to_string(build::root().join(path)).with_context(|| format!("failed to read {path}"));
    Ok(violations(&read(GATES)?, &read(PAGE)?))
}

fn violations(gates: &str, page: &str) -> Vec<String> {
    let missing = in_data(gates);
    let listed = in_page(page);

    let mut violations = Vec::new();
    for (gate, label) in missing.difference(&listed) {
        violations.push(format!("{PAGE}: add `{gate}` to the missing gates after **{label}:**, as {GATES} has it"));
    }
    for (gate, label) in listed.difference(&missing) {
        violations.push(format!("{PAGE}: remove `{gate}` from the missing gates after **{label}:**"));
    }
    violations
}

fn in_data(gates: &str) -> Listing {
    let mut listing = Listing::new();
    for line in gates.lines().filter(|line| !line.starts_with('#')) {
        let Some((gate, words)) = line.split_once(' ') else { continue };

        // Each state with its first minor, which the oldest release's lacks.
        let states: Vec<(Option<&str>, &str)> = words
            .split(' ')
            .map(|word| word.split_once(':').map_or((None, word), |(minor, state)| (Some(minor), state)))
            .collect();
        for (index, (from, state)) in states.iter().enumerate() {
            if *state == "missing" {
                let before = states.get(index + 1).and_then(|(minor, _)| *minor);
                listing.insert((gate.to_owned(), label(*from, before)));
            }
        }
    }
    listing
}

fn label(from: Option<&str>, before: Option<&str>) -> String {
    match (from, before) {
        (None, None) => "In every version".to_owned(),
        (Some(from), None) => format!("From 1.{from}"),
        (None, Some(before)) => format!("Before 1.{before}"),
        (Some(from), Some(before)) => format!("From 1.{from}, before 1.{before}"),
    }
}

fn in_page(page: &str) -> Listing {
    let below = page.split_once(HEADING).map_or("", |(_, below)| below);
    let section = below.split("\n#").next().unwrap_or_default();

    let mut listing = Listing::new();
    for item in section.split("\n- **").skip(1) {
        let paragraph = item.split("\n\n").next().unwrap_or_default();
        if let Some((label, names)) = paragraph.split_once(":**") {
            listing.extend(names.split('`').skip(1).step_by(2).map(|gate| (gate.to_owned(), label.to_owned())));
        }
    }
    listing
}

#[cfg(test)]
mod tests {
    use super::violations;

    const GATES: &str = "# Comment missing\nA missing\nB off 36:missing\nC off 36:missing\nD missing 37:on\nE on\n";
    const PAGE: &str = "### Feature gates

- **In every version:** `A`.
- **From 1.36:** `B`,
  `C`.
- **Before 1.37:** `D`.

`E` is implemented.

## Next

- **Another list:** `E`.
";

    #[test]
    fn a_page_that_lists_the_missing_gates_passes() {
        assert_eq!(violations(GATES, PAGE), Vec::<String>::new());
    }

    #[test]
    fn a_gate_that_is_implemented_or_unlisted_is_named() {
        let implemented = violations(&GATES.replace("A missing", "A on"), PAGE);
        assert!(matches!(implemented.as_slice(), [only] if only.contains("remove `A`")), "{implemented:?}");

        let unlisted = violations(&GATES.replace("E on", "E off 37:missing"), PAGE);
        assert!(matches!(unlisted.as_slice(), [only] if only.contains("add `E`")), "{unlisted:?}");
    }

    #[test]
    fn a_gate_in_the_list_of_another_release_is_named() {
        assert_eq!(violations(&GATES.replace("B off 36", "B off 37"), PAGE).len(), 2);
    }
}
