//! `--controllers`: which controllers run.

use crate::{controllers::ALL_CONTROLLERS, engine::Controller};

/// Controllers that `*` does not include. API servers of release 0.1 do not record when a legacy token is used, so beside
/// one the cleaner would invalidate tokens that are in use. The second has no upstream counterpart; the installer adds it.
const OFF_BY_DEFAULT: [&str; 2] = ["legacy-serviceaccount-token-cleaner-controller", "node-lb-controller"];
/// Upstream's older names, as kubeadm passes them.
const ALIASES: [(&str, &str); 2] =
    [("bootstrapsigner", "bootstrap-signer-controller"), ("tokencleaner", "token-cleaner-controller")];
/// Controllers that follow another one unless they are named themselves.
const PART_OF: [(&str, &str); 2] =
    [("job-tracking-controller", "job-controller"), ("token-cleaner-controller", "serviceaccount-token-controller")];

fn look_up(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    table.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
}

/// Checks the entries of `--controllers` as a start does.
///
/// # Errors
/// One names no controller.
pub fn check_selection(entries: &[String]) -> Result<(), crate::Error> {
    select(entries).map(drop).map_err(crate::Error::Flags)
}

/// The controllers that the flag's entries select, or what is wrong with them.
pub(crate) fn select(entries: &[String]) -> Result<Vec<&'static Controller>, String> {
    let (mut added, mut removed) = (Vec::new(), Vec::new());
    for entry in entries.iter().filter(|entry| *entry != "*") {
        let name = entry.trim_start_matches('-');
        let name = look_up(&ALIASES, name).unwrap_or(name);
        if !ALL_CONTROLLERS.iter().any(|controller| controller.name == name) {
            let known: Vec<_> = ALL_CONTROLLERS.iter().map(|controller| controller.name).collect();
            return Err(format!(
                "--controllers: unknown controller {entry:?}; known controllers: {}",
                known.join(", ")
            ));
        }
        if entry.starts_with('-') { removed.push(name) } else { added.push(name) }
    }
    let named = |name: &str| (added.contains(&name) || removed.contains(&name)).then(|| added.contains(&name));
    let has_defaults = entries.iter().any(|entry| entry == "*");
    let is_selected = |name: &str| {
        let choice = named(name).or_else(|| named(look_up(&PART_OF, name)?));
        choice.unwrap_or(has_defaults && !OFF_BY_DEFAULT.contains(&name))
    };
    Ok(ALL_CONTROLLERS.iter().copied().filter(|controller| is_selected(controller.name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(flag: &str) -> Result<Vec<&'static str>, String> {
        let entries: Vec<String> = flag.split(',').map(str::to_owned).collect();
        Ok(select(&entries)?.iter().map(|controller| controller.name).collect())
    }

    #[test]
    fn names_aliases_and_defaults_select_controllers() {
        assert_eq!(names("job-controller").unwrap(), ["job-controller", "job-tracking-controller"]);
        assert_eq!(names("tokencleaner").unwrap(), ["token-cleaner-controller"]);
        assert!(!names("*").unwrap().contains(&OFF_BY_DEFAULT[0]));
        assert_eq!(names("*,-job-controller").unwrap().len(), ALL_CONTROLLERS.len() - OFF_BY_DEFAULT.len() - 2);
        assert!(names("*,-jobs").unwrap_err().contains("unknown controller \"-jobs\""));
    }
}
