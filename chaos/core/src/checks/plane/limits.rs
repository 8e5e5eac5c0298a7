//! Quotas and disruption budgets: neither writes nor evictions go beyond what is allowed, through however many API
//! servers they come.

use std::collections::{BTreeMap, HashMap};

use super::{
    observed::{Reach, Version, reaches, seen_between, versions},
    violation,
};
use crate::{
    history::{Action, History, Operation},
    verdict::{Verdict, Violation},
};

/// Nanoseconds for which a budget may be stale after a pod became unready or ended other than by eviction: the disruption
/// controller learns of it by watch, and its master may just have failed.
const COUNTED_MAX: u64 = 20_000_000_000;

/// Whether there never was more than a quota allows, and no eviction left fewer ready pods than a disruption budget
/// wants; by the order of resourceVersions, in which there is no doubt about what was there when.
pub fn limits(history: &History) -> Verdict {
    let reaches = reaches(history);
    let mut limits = 0;
    let mut done = 0;
    let mut violations = Vec::new();

    for operation in history.operations.iter().filter(|operation| operation.answer().is_some()) {
        let Action::Limit { objects, most, least } = &operation.action else { continue };
        let versions = versions(history, objects);
        limits += 1;
        if let Some(most) = most {
            done += versions.iter().filter(|version| version.is_creation()).count();
            violations.extend(too_many(&reaches, &versions, *most));
        }
        if let Some(least) = least {
            let evictions = evictions(history, objects);
            done += evictions.len();
            violations.extend(too_few(&evictions, &reaches, &versions, *least));
        }
    }

    let summary = format!("{limits} quotas and budgets, {done} creations and evictions under them");
    // Counts admitted requests: a limit that admitted none was not tested.
    Verdict::new("limits", done, summary, violations)
}

fn too_many(reaches: &[Reach<'_>], versions: &[Version<'_>], most: usize) -> Option<Violation> {
    let mut there: BTreeMap<&str, &Version<'_>> = BTreeMap::new();
    for version in versions {
        match &version.facts {
            Some(_) => there.insert(version.object, version),
            None => there.remove(version.object),
        };

        // Between two lists a deletion may have been missed.
        let is_there = |other: &&&Version<'_>| seen_between(reaches, other.object, other.revision, version.revision);
        if there.len() > most && there.values().filter(is_there).count() > most {
            let explanation = format!("{} objects are there, but the quota allows {most}", there.len());
            let mut seen: Vec<&&Version<'_>> = there.values().collect();
            seen.sort_by_key(|version| version.revision);
            let seen = seen.iter().map(|version| version.bar("there")).collect();
            return Some(violation("over-quota", explanation, &[], seen));
        }
    }
    None
}

/// Removals that were acknowledged; these objects are removed by evictions only.
fn evictions<'history>(history: &'history History, objects: &str) -> HashMap<&'history str, &'history Operation> {
    let acknowledged = history.operations.iter().filter(|operation| operation.answer().is_some());
    let removals = acknowledged.filter_map(|operation| match &operation.action {
        Action::Remove { object } if object.starts_with(objects) => Some((object.as_str(), operation)),
        _ => None,
    });
    removals.collect()
}

fn too_few(
    evictions: &HashMap<&str, &Operation>,
    reaches: &[Reach<'_>],
    versions: &[Version<'_>],
    least: usize,
) -> Option<Violation> {
    let first = versions.first()?.revision;
    let mut ready: BTreeMap<&str, &Version<'_>> = BTreeMap::new();
    let mut were_enough = false;
    let mut other_end = None;

    for version in versions {
        if version.facts.as_ref().is_some_and(|facts| facts.ready && !facts.deleting) {
            ready.insert(version.object, version);
            were_enough |= ready.len() >= least;
            continue;
        }
        if ready.remove(version.object).is_none() {
            continue;
        }

        let is_leaving = version.facts.as_ref().is_none_or(|facts| facts.deleting);
        let eviction = if is_leaving { evictions.get(version.object) } else { None };
        let Some(eviction) = eviction else {
            other_end = Some(version.time());
            continue;
        };

        let is_counted = other_end.is_none_or(|end| version.time() > end + COUNTED_MAX);
        let blames = were_enough && is_counted && ready.len() < least;
        if blames && seen_between(reaches, version.object, first, version.revision) {
            let explanation = format!("an eviction left {} ready pods, and the budget wants {least}", ready.len());
            return Some(violation("over-budget", explanation, &[eviction], vec![version.bar("evicted")]));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::{Answer, Facts, KeyEvent, WatchMessage, WatchStep},
        made::{history, ok},
    };

    const SECOND: u64 = 1_000_000_000;

    /// What a watcher is told of an object: that it is ready or not, or gone.
    #[derive(Clone, Copy)]
    enum Told {
        Ready(&'static str),
        Unready(&'static str),
        Gone(&'static str),
    }
    use Told::{Gone, Ready, Unready};

    /// A watcher that begins at a revision is told one thing a second, at one revision each.
    fn judge(limit: Action, evicted: &[&str], told: &[Told], from: u64) -> Vec<String> {
        let mut operations = vec![ok(0, 0, 1, limit, Answer::default())];
        let remove = |name: &&str| Action::Remove { object: format!("pods/d/{name}") };
        operations.extend(evicted.iter().map(|name| ok(1, 2, 3, remove(name), Answer::default())));
        let mut history = history(operations);
        let open = WatchStep::Open { prefix: "pods/d/".into(), from, prev_kv: false };
        history.watches.push(WatchMessage { time: 0, watcher: "i1".into(), step: open });
        for (at, told) in told.iter().enumerate() {
            let revision = at as u64 + 1;
            let (name, ready) = match told {
                Ready(name) => (name, Some(true)),
                Unready(name) => (name, Some(false)),
                Gone(name) => (name, None),
            };
            let facts = |ready| Facts { uid: (*name).into(), ready, ..Facts::default() };
            let value = ready.map(|ready| serde_json::to_string(&facts(ready)).unwrap());
            let key = format!("pods/d/{name}");
            let event = KeyEvent { key, value, mod_revision: revision, ..KeyEvent::default() };
            let step = WatchStep::Events { revision, events: vec![event] };
            history.watches.push(WatchMessage { time: revision * SECOND, watcher: "i1".into(), step });
        }
        limits(&history).violations.into_iter().map(|violation| violation.anomaly).collect()
    }

    #[test]
    fn a_quota_is_never_exceeded() {
        let found = |told: &[Told], from| {
            judge(Action::Limit { objects: "pods/d/".into(), most: Some(2), least: None }, &[], told, from)
        };
        assert!(found(&[Ready("a"), Ready("b"), Gone("a"), Ready("c")], 1).is_empty());
        assert_eq!(found(&[Ready("a"), Ready("b"), Ready("c"), Gone("a")], 1), ["over-quota"]);
        // Nobody saw whether the first one was still there.
        assert!(found(&[Ready("a"), Ready("b"), Ready("c")], 2).is_empty());
    }

    #[test]
    fn evictions_leave_what_a_budget_wants() {
        let found = |evicted: &[&str], told: &[Told]| {
            let limit = Action::Limit { objects: "pods/d/".into(), most: None, least: Some(2) };
            judge(limit, evicted, told, 1)
        };
        let three = [Ready("a"), Ready("b"), Ready("c")];
        let and = |more: &[Told]| [three.as_slice(), more].concat();
        assert!(found(&["a"], &and(&[Gone("a")])).is_empty());
        assert_eq!(found(&["a", "b"], &and(&[Gone("a"), Gone("b")])), ["over-budget"]);
        // Others end pods as they like, and the budget hears of it a moment later.
        assert!(found(&[], &and(&[Gone("a"), Gone("b")])).is_empty());
        assert!(found(&["b"], &and(&[Gone("a"), Gone("b")])).is_empty());
        assert!(found(&["b"], &and(&[Unready("a"), Gone("b")])).is_empty());
        let later = [vec![Unready("a")], vec![Unready("a"); 20], vec![Gone("b")]].concat();
        assert_eq!(found(&["b"], &and(&later)), ["over-budget"]);
        // There were not enough yet.
        assert!(found(&["a"], &[Ready("a"), Unready("b"), Gone("a")]).is_empty());
    }
}
