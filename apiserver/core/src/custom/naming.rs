//! Accepts the names of CRDs and establishes them (apiextensions-apiserver `pkg/controller/status` and `establish`).
//!
//! Every API server decides over all CRDs at one revision, and commits only if none has changed since. So they
//! all reach the same result, and a CRD is established as soon as its names are accepted.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use xebec_api::{meta, name_rules};

use super::definition::{condition, is_true, set_condition};

/// Protected groups, whose CRDs need an API approval annotation (apiextensions-apiserver `pkg/apihelpers`).
const APPROVAL: &str = "api-approved.kubernetes.io";
const APPROVAL_CONDITION: &str = "KubernetesAPIApprovalPolicyConformant";

/// Whether CRDs of a group need an API approval annotation.
pub fn is_protected(group: &str) -> bool {
    ["k8s.io", "kubernetes.io"].iter().any(|root| group == *root || group.ends_with(&format!(".{root}")))
}

/// Checks the API approval annotation of a CRD in a protected group.
///
/// # Errors
/// Returns upstream's message, and whether the annotation is missing rather than malformed.
pub fn approval(definition: &Value) -> Result<String, (bool, String)> {
    let given = meta::annotation(definition, APPROVAL).unwrap_or_default();
    let see = "see https://github.com/kubernetes/enhancements/pull/1111";
    let host = given.split_once("://").map(|(_, rest)| rest.split('/').next().unwrap_or_default());
    match given {
        "" => Err((true, format!("protected groups must have approval annotation {APPROVAL:?}, {see}"))),
        _ if given.starts_with("unapproved") => Ok(format!("not approved: {given:?}")),
        _ if host.is_some_and(is_host) => Ok(format!("approved in {given}")),
        _ => {
            let why = "with either a URL or a reason starting with \"unapproved\"";
            Err((false, format!("protected groups must have approval annotation {APPROVAL:?} {why}, {see}")))
        }
    }
}

fn is_host(text: &str) -> bool {
    name_rules::dns_subdomain(text.split(':').next().unwrap_or_default()).is_empty()
}

/// The CRDs whose status must change, with the new status. `definitions` are all CRDs; their versions are not read.
pub fn settle(definitions: &[Value], now: &str) -> Vec<Value> {
    let mut current = definitions.to_vec();
    // The oldest CRD wins a name conflict.
    current.sort_by(|a, b| {
        let key = |d: &Value| (meta::creation_timestamp(d).unwrap_or_default().to_owned(), meta::name(d).to_owned());
        key(a).cmp(&key(b))
    });

    let mut changed = Vec::new();
    for index in 0..current.len() {
        let mut settled = current[index].clone();
        settle_one(&mut settled, &current, now);
        if meta::deletion_timestamp(&settled).is_some() && meta::finalizers(&settled).contains(&super::CLEANUP) {
            let cause = ("InstanceDeletionInProgress", "CustomResource deletion is in progress");
            set_condition(&mut settled, "Terminating", true, cause, now);
        }
        if settled != current[index] {
            current[index] = settled.clone();
            changed.push(settled);
        }
    }
    changed
}

/// The accepted names of all CRDs in the same group, this one included.
fn taken(definition: &Value, all: &[Value], keys: [&str; 2], with_short: bool) -> BTreeSet<String> {
    let group = meta::str_at(definition, &["spec", "group"]);
    let mut names = BTreeSet::new();
    for other in all.iter().filter(|other| meta::str_at(other, &["spec", "group"]) == group) {
        let accepted = &other["status"]["acceptedNames"];
        names.extend(keys.iter().map(|key| meta::str_at(accepted, &[*key]).to_owned()));
        if with_short {
            let short = meta::list_at(accepted, &["shortNames"]).iter().filter_map(Value::as_str);
            names.extend(short.map(str::to_owned));
        }
    }
    names
}

fn settle_one(definition: &mut Value, all: &[Value], now: &str) {
    let wanted = definition["spec"]["names"].clone();
    let mut accepted = meta::get(definition, &["status", "acceptedNames"]).cloned().unwrap_or(json!({}));

    // Fast path: nearly every CRD already has its names, and there may be a thousand.
    let rivals = if wanted == accepted { &[] } else { all };
    let resources = taken(definition, rivals, ["plural", "singular"], true);
    let kinds = taken(definition, rivals, ["kind", "listKind"], false);

    let mut conflict: Option<(&str, String)> = None;
    let in_use = |name: &str| format!("{name:?} is already in use");
    for (key, names, reason) in [
        ("plural", &resources, "PluralConflict"),
        ("singular", &resources, "SingularConflict"),
        ("shortNames", &resources, "ShortNamesConflict"),
        ("kind", &kinds, "KindConflict"),
        ("listKind", &kinds, "ListKindConflict"),
    ] {
        let wish = &wanted[key];
        let own = &accepted[key];
        let problem = match wish {
            _ if wish == own => None,
            Value::Array(wishes) => {
                let own: Vec<&Value> = [&accepted["plural"], &accepted["singular"]]
                    .into_iter()
                    .chain(own.as_array().into_iter().flatten())
                    .collect();
                let fresh = wishes.iter().filter(|wish| !own.contains(wish)).filter_map(Value::as_str);
                let clashes: Vec<String> = fresh.filter(|wish| names.contains(*wish)).map(in_use).collect();
                match clashes.as_slice() {
                    [] => None,
                    [one] => Some(one.clone()),
                    many => Some(format!("[{}]", many.join(", "))),
                }
            }
            _ => wish.as_str().filter(|wish| names.contains(*wish)).map(in_use),
        };

        match problem {
            Some(problem) => conflict = Some((reason, problem)),
            None => set_or_remove(&mut accepted, key, wish),
        }
    }

    set_or_remove(&mut accepted, "categories", &wanted["categories"]);
    if meta::get(definition, &["status", "acceptedNames"]) != Some(&accepted) {
        meta::set(definition, &["status", "acceptedNames"], accepted);
    }

    let is_accepted = conflict.is_none();
    let (reason, message) = conflict.unwrap_or(("NoConflicts", "no conflicts found".to_owned()));
    update(definition, "NamesAccepted", is_accepted, (reason, &message), now);
    if is_accepted && !is_true(definition, "Established") {
        let is_usable = !super::has_invalid_ca_bundle(definition);
        let why = if is_usable {
            ("InitialNamesAccepted", "the initial names have been accepted")
        } else {
            ("InvalidCABundle", "The conversion webhook CABundle is invalid")
        };
        update(definition, "Established", is_usable, why, now);
    } else if condition(definition, "Established").is_none() {
        update(definition, "Established", false, ("NotAccepted", "not all names are accepted"), now);
    }

    if is_protected(meta::str_at(definition, &["spec", "group"])) {
        let (is_approved, reason, message) = match approval(definition) {
            Ok(message) if message.starts_with("not") => (false, "UnapprovedAnnotation", message),
            Ok(message) => (true, "ApprovedAnnotation", message),
            Err((true, message)) => (false, "MissingAnnotation", message),
            Err((false, message)) => (false, "InvalidAnnotation", message),
        };
        update(definition, APPROVAL_CONDITION, is_approved, (reason, &message), now);
    }
}

fn set_or_remove(names: &mut Value, key: &str, value: &Value) {
    if value.is_null() {
        meta::remove(names, &[key]);
    } else {
        meta::set(names, &[key], value.clone());
    }
}

/// Sets a condition, unless it is unchanged.
fn update(definition: &mut Value, kind: &str, is: bool, (reason, message): (&str, &str), now: &str) {
    let same = condition(definition, kind).is_some_and(|old| {
        let text = |key: &str| meta::str_at(old, &[key]);
        text("status") == if is { "True" } else { "False" } && (text("reason"), text("message")) == (reason, message)
    });
    if !same {
        set_condition(definition, kind, is, (reason, message), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: &str = "2026-11-21T02:00:00Z";

    fn definition(name: &str, kind: &str, short: &[&str], created: &str) -> Value {
        let names = json!({"plural": name, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List"), "shortNames": short});
        json!({"metadata": {"name": format!("{name}.e.com"), "creationTimestamp": created}, "spec": {"group": "e.com", "names": names}})
    }

    fn reason(definition: &Value) -> &str {
        condition(definition, "NamesAccepted").map_or("", |condition| meta::str_at(condition, &["reason"]))
    }

    #[test]
    fn names_are_accepted_and_then_nothing_changes() {
        let settled = settle(&[definition("widgets", "Widget", &["wd"], NOW)], NOW);
        assert_eq!(settled.len(), 1);
        assert_eq!(settled[0]["status"]["acceptedNames"], settled[0]["spec"]["names"]);
        assert!(is_true(&settled[0], "NamesAccepted") && is_true(&settled[0], "Established"));
        assert!(settle(&settled, "2027-01-01T00:00:00Z").is_empty());
    }

    #[test]
    fn the_oldest_crd_wins_a_name_conflict() {
        let first = definition("widgets", "Widget", &["wd"], "2026-11-21T01:00:00Z");
        let second = definition("wardens", "Widget", &["wd"], NOW);
        for order in [[first.clone(), second.clone()], [second, first]] {
            let settled = settle(&order, NOW);
            assert_eq!((reason(&settled[0]), reason(&settled[1])), ("NoConflicts", "ListKindConflict"));
            assert!(!is_true(&settled[1], "Established"));
            let accepted = &settled[1]["status"]["acceptedNames"];
            assert_eq!((&accepted["plural"], accepted.get("kind")), (&json!("wardens"), None));
            // Once the first one is gone, its names are free.
            let freed = settle(&settled[1..], NOW);
            assert!(is_true(&freed[0], "Established"));
        }
    }

    #[test]
    fn crds_in_protected_groups_need_an_approval() {
        let mut definition = definition("widgets", "Widget", &[], NOW);
        definition["spec"]["group"] = json!("x.k8s.io");
        assert!(approval(&definition).is_err_and(|(missing, _)| missing));
        for (given, status) in
            [("https://github.com/kubernetes/kubernetes/pull/1", true), ("unapproved, a test", false)]
        {
            meta::set_annotation(&mut definition, APPROVAL, given);
            assert!(approval(&definition).is_ok());
            assert_eq!(is_true(&settle(std::slice::from_ref(&definition), NOW)[0], APPROVAL_CONDITION), status);
        }
        meta::set_annotation(&mut definition, APPROVAL, "yes");
        assert!(approval(&definition).is_err_and(|(missing, _)| !missing));
    }
}
