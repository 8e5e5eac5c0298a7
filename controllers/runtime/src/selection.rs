//! `--controllers`: which controllers run.

use crate::{controllers::ALL_CONTROLLERS, engine::Controller};

/// Controllers that `*` does not include. API servers of release 0.1 do not record when a legacy token is used, so beside
/// one the cleaner would invalidate tokens that are in use. The second has no upstream counterpart; the installer adds it.
const OFF_BY_DEFAULT: [&str; 2] = ["legacy-serviceaccount-token-cleaner-controller", "node-lb-controller"];
/// Upstream's older names that are not today's without its dashes and its suffix.
const ALIASES: [(&str, &str); 11] = [
    ("attachdetach", "persistentvolume-attach-detach-controller"),
    ("cloud-node-lifecycle", "cloud-node-controller"),
    ("cloud-node-lifecycle-controller", "cloud-node-controller"),
    ("endpoint", "endpoints-controller"),
    ("horizontalpodautoscaling", "horizontal-pod-autoscaler-controller"),
    ("legacy-service-account-token-cleaner", OFF_BY_DEFAULT[0]),
    ("podgc", "pod-garbage-collector-controller"),
    ("pv-protection", "persistentvolume-protection-controller"),
    ("pvc-protection", "persistentvolumeclaim-protection-controller"),
    ("resource-claim-controller", "resourceclaim-controller"),
    ("service", "service-lb-controller"),
];
/// Controllers that follow another one unless they are named themselves.
const PART_OF: [(&str, &str); 3] = [
    ("job-tracking-controller", "job-controller"),
    ("resourceclaim-release-controller", "resourceclaim-controller"),
    ("token-cleaner-controller", "serviceaccount-token-controller"),
];

/// Today's name for one of upstream's older ones, such as `bootstrapsigner`, which kubeadm passes.
fn current_name(name: &str) -> &str {
    let is_meant = |current: &&str| {
        current.strip_suffix("-controller").is_some_and(|stem| stem == name || stem.replace('-', "") == name)
    };
    look_up(&ALIASES, name)
        .or_else(|| ALL_CONTROLLERS.iter().map(|controller| controller.name).find(is_meant))
        .unwrap_or(name)
}

fn look_up(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    table.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
}

/// Checks the entries of `--controllers` as a start does.
///
/// # Errors
/// One names no controller.
pub fn check_selection(entries: &[String]) -> Result<(), crate::Error> {
    select(entries).map(drop)
}

/// The controllers that the flag's entries select, or what is wrong with them.
pub(crate) fn select(entries: &[String]) -> Result<Vec<&'static Controller>, crate::Error> {
    let mut added = Vec::new();
    let mut removed = Vec::new();
    for entry in entries.iter().filter(|entry| *entry != "*") {
        let name = current_name(entry.trim_start_matches('-'));
        if !ALL_CONTROLLERS.iter().any(|controller| controller.name == name) {
            let known: Vec<_> = ALL_CONTROLLERS.iter().map(|controller| controller.name).collect();
            let message =
                format!("--controllers: unknown controller {entry:?}; known controllers: {}", known.join(", "));
            return Err(crate::Error::Flags(message));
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

    fn names(flag: &str) -> Result<Vec<&'static str>, crate::Error> {
        let entries: Vec<String> = flag.split(',').map(str::to_owned).collect();
        Ok(select(&entries)?.iter().map(|controller| controller.name).collect())
    }

    #[test]
    fn the_manual_lists_every_controller() {
        let page = include_str!("../../../docs/controllers.md");
        for controller in ALL_CONTROLLERS {
            assert!(page.contains(&format!("`{}`", controller.name)), "{}", controller.name);
        }
    }

    #[test]
    fn upstreams_older_names_are_known() {
        for (alias, name) in ALIASES.into_iter().chain([("nodeipam", "node-ipam-controller")]) {
            assert_eq!(names(alias).unwrap()[0], name);
        }
    }

    #[test]
    fn names_aliases_and_defaults_select_controllers() {
        assert_eq!(names("job-controller").unwrap(), ["job-controller", "job-tracking-controller"]);
        assert_eq!(names("tokencleaner").unwrap(), ["token-cleaner-controller"]);
        assert!(!names("*").unwrap().contains(&OFF_BY_DEFAULT[0]));
        assert_eq!(names("*,-job-controller").unwrap().len(), ALL_CONTROLLERS.len() - OFF_BY_DEFAULT.len() - 2);
        assert!(names("*,-jobs").unwrap_err().to_string().contains("unknown controller \"-jobs\""));
    }
}
