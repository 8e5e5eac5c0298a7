//! Pod checker: a pod is bound once, and its containers survive every fault except the loss of their host.

use std::collections::{BTreeMap, HashMap};

use super::{
    observed::{Version, versions},
    violation,
};
use crate::{
    history::{Action, Fault, FaultPhase, History, Operation},
    verdict::{Verdict, Violation},
};

/// Whether every pod was bound at most once and stayed there, and no container of a host that was not lost restarted or ended:
/// masters, node agents and container runtimes die without them.
pub fn pods(history: &History) -> Verdict {
    let mut violations = Vec::new();
    let mut bindings: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.answer().is_some()) {
        if let Action::Bind { pod, .. } = &operation.action {
            bindings.entry(pod).or_default().push(operation);
        }
    }
    for (pod, bindings) in bindings.iter().filter(|(_, bindings)| bindings.len() > 1) {
        let explanation = format!("pod {pod} was bound {} times", bindings.len());
        violations.push(Violation::of("bound-twice", explanation, bindings));
    }

    let versions = versions(history, "pods/");
    let mut lives: HashMap<(&str, &str), Vec<&Version<'_>>> = HashMap::new();
    for version in &versions {
        if let Some(facts) = &version.facts {
            lives.entry((version.object, &facts.uid)).or_default().push(version);
        }
    }

    for ((object, uid), life) in &lives {
        violations.extend(moved(object, life));
        violations.extend(restarted(history, object, life));
        let name = format!("{}/{uid}", object.trim_start_matches("pods/"));
        let bound = bindings.get(name.as_str()).and_then(|bindings| bindings.first());
        violations.extend(bound.and_then(|binding| elsewhere(binding, life)));
    }

    let bound = lives.values().filter(|life| life.iter().any(|version| !node(version).is_empty())).count();
    let summary = format!("{} pods seen, {bound} bound, {} bound by clients", lives.len(), bindings.len());
    Verdict::new("pods", lives.len() + bindings.len(), summary, violations)
}

fn node<'a>(version: &'a Version<'_>) -> &'a str {
    version.facts.as_ref().map_or("", |facts| &facts.node)
}

fn moved(object: &str, life: &[&Version<'_>]) -> Option<Violation> {
    let pair = life.windows(2).find(|pair| !node(pair[0]).is_empty() && node(pair[0]) != node(pair[1]))?;
    let explanation = format!("{object} was on {:?} and then on {:?}", node(pair[0]), node(pair[1]));
    let seen = pair.iter().map(|version| version.bar(node(version))).collect();
    Some(violation("bound-twice", explanation, &[], seen))
}

fn elsewhere(binding: &Operation, life: &[&Version<'_>]) -> Option<Violation> {
    let Action::Bind { pod, node: wanted } = &binding.action else { return None };
    let there = life.iter().find(|version| !node(version).is_empty() && node(version) != wanted)?;
    let explanation = format!("pod {pod} was bound to {wanted}, and is on {}", node(there));
    Some(violation("bound-elsewhere", explanation, &[binding], vec![there.bar(node(there))]))
}

fn restarted(history: &History, object: &str, life: &[&Version<'_>]) -> Option<Violation> {
    let restarts = |version: &Version<'_>| version.facts.as_ref().map_or(0, |facts| facts.restarts);
    let phase = |version: &Version<'_>| version.facts.as_ref().map(|facts| facts.phase.clone()).unwrap_or_default();
    let leaves = |version: &Version<'_>| version.facts.as_ref().is_some_and(|facts| facts.deleting);

    // A container that never ran may be started again.
    let ran = |pair: &&[&Version<'_>]| phase(pair[0]) == "Running" && !leaves(pair[1]);
    let ended = |pair: &[&Version<'_>]| restarts(pair[1]) > restarts(pair[0]) || phase(pair[1]) != "Running";
    let pair = life.windows(2).filter(ran).find(|pair| ended(pair))?;
    if lost(history, node(pair[1]), 0, pair[1].time()) {
        return None;
    }

    let explanation = format!("a container of {object} restarted or ended, though its host was not lost");
    let told = |version: &Version<'_>| format!("{}, {} restarts", phase(version), restarts(version));
    let seen = pair.iter().map(|version| version.bar(&told(version))).collect();
    Some(violation("restarted", explanation, &[], seen))
}

/// Whether the host of this node was lost at some time between `from` and `to`.
pub(super) fn lost(history: &History, node: &str, from: u64, to: u64) -> bool {
    had_fault(history, node, "host", from, to)
}

/// Whether a fault affected `part` of this node's host at some time between `from` and `to`. The host of a hollow node
/// `n2-0` is `n2`.
pub(super) fn had_fault(history: &History, node: &str, part: &str, from: u64, to: u64) -> bool {
    let detail = format!("{} {part}", node.split('-').next().unwrap_or(node));
    let of_host = || history.faults.iter().filter(|fault| fault.detail == detail);
    let ends = |begin: &Fault| {
        let end = of_host().find(|end| end.id == begin.id && end.phase == FaultPhase::End);
        end.map_or(u64::MAX, |end| end.time)
    };
    let mut begins = of_host().filter(|fault| fault.phase == FaultPhase::Begin);
    begins.any(|begin| begin.time <= to && ends(begin) >= from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::{Answer, Facts, Fault, KeyEvent, WatchMessage, WatchStep},
        made::{history, ok},
    };

    fn told(revision: u64, node: &str, restarts: u64) -> WatchMessage {
        let facts =
            Facts { uid: "u1".into(), node: node.into(), phase: "Running".into(), restarts, ..Facts::default() };
        let value = Some(serde_json::to_string(&facts).unwrap());
        let event = KeyEvent { key: "pods/d/p".into(), value, mod_revision: revision, ..KeyEvent::default() };
        let step = WatchStep::Events { revision, events: vec![event] };
        WatchMessage { time: revision, watcher: "i1".into(), step }
    }

    fn bind(begin: u64, node: &str) -> Operation {
        let action = Action::Bind { pod: "d/p/u1".into(), node: node.into() };
        ok(0, begin, begin + 1, action, Answer::default())
    }

    fn found(operations: Vec<Operation>, watches: Vec<WatchMessage>, faults: &[&str]) -> Vec<String> {
        let mut history = history(operations);
        history.watches = watches;
        let fault = |detail: &&str| {
            let name = "kill-node".to_owned();
            let phase = FaultPhase::Begin;
            Fault { time: 0, id: 1, name, phase, detail: (*detail).to_owned() }
        };
        history.faults = faults.iter().map(fault).collect();
        pods(&history).violations.into_iter().map(|violation| violation.anomaly).collect()
    }

    #[test]
    fn a_pod_is_bound_once() {
        assert!(found(vec![bind(0, "n1")], vec![told(1, "", 0), told(2, "n1", 0)], &[]).is_empty());
        assert_eq!(found(vec![bind(0, "n1"), bind(2, "n2")], vec![], &[]), ["bound-twice"]);
        assert_eq!(found(vec![], vec![told(1, "n1", 0), told(2, "n2", 0)], &[]), ["bound-twice"]);
        assert_eq!(found(vec![], vec![told(1, "n1", 0), told(2, "", 0)], &[]), ["bound-twice"]);
        assert_eq!(found(vec![bind(0, "n1")], vec![told(2, "n2", 0)], &[]), ["bound-elsewhere"]);
    }

    #[test]
    fn only_the_loss_of_its_host_ends_a_container() {
        let watches = || vec![told(1, "n1-0", 0), told(2, "n1-0", 1)];
        assert_eq!(found(vec![], watches(), &["m1"]), ["restarted"]);
        assert_eq!(found(vec![], watches(), &["m1", "n1 agent", "n1 runtime"]), ["restarted"]);
        assert!(found(vec![], watches(), &["m1", "n1 host"]).is_empty());
        assert_eq!(found(vec![], watches(), &["n11 host"]), ["restarted"]);
    }
}
