//! Node lifecycle checkers: an outage of the masters harms no healthy node, and evictions keep to their rate.

use std::collections::HashMap;

use super::{
    observed::{Version, versions},
    pods::had_fault,
    violation,
};
use crate::{
    history::{Facts, FaultPhase, History},
    verdict::Verdict,
};

/// The fault that takes the store's quorum away for longer than the node monitor grace period.
pub const QUORUM_LOST: &str = "quorum-lost";

const SECOND: u64 = 1_000_000_000;
/// Time after an outage in which a node that is marked counts as a victim of that outage.
const AFTERMATH: u64 = 20 * SECOND;
/// How long after its own fault a node may still be marked.
const NODE_RECOVERY_MAX: u64 = 20 * SECOND;
/// Time after a fault of the masters within which the controllers may get another leader.
const FAILOVER_MAX: u64 = 5 * SECOND;
/// The parts of a worker host whose faults can stop a node's heartbeats or make it not ready.
const NODE_PARTS: [&str; 4] = ["host", "agent", "runtime", "network"];
/// Least seconds between two nodes' `NoExecute` taints: 10 at the default `--node-eviction-rate`, less the resolution
/// of `timeAdded` and the latency of a write.
const TAINT_INTERVAL_SECONDS_MIN: u64 = 8;

/// Each version with its facts and those of the version before. The informers' first
/// lists are not in the history, so an object's first version has `initial` before it.
fn changes<'a, 'history>(
    versions: &'a [Version<'history>],
    initial: &'a Facts,
) -> impl Iterator<Item = (&'a Facts, &'a Facts, &'a Version<'history>)> {
    let mut latest: HashMap<(&str, &str), &Facts> = HashMap::new();
    versions.iter().filter_map(move |version| {
        let facts = version.facts.as_ref()?;
        Some((latest.insert((version.object, &facts.uid), facts).unwrap_or(initial), facts, version))
    })
}

/// A run begins with all nodes ready.
fn ready_node() -> Facts {
    Facts { ready: true, ..Facts::default() }
}

/// Whether, after each loss of quorum, no node without a fault of its own was marked not ready or tainted for eviction,
/// and none of its pods became not ready and so left its Services.
pub fn healthy_nodes(history: &History) -> Verdict {
    let outages = history.faults.iter().filter(|fault| fault.name == QUORUM_LOST && fault.phase == FaultPhase::End);
    let ends: Vec<u64> = outages.map(|fault| fault.time).collect();

    let nodes = versions(history, "nodes/");
    let pods = versions(history, "pods/");
    let ready = ready_node();
    let new = Facts::default();

    let of_nodes = changes(&nodes, &ready).filter_map(|(before, now, version)| {
        let node = version.object.trim_start_matches("nodes/");
        let is_evicted = before.tainted.is_none() && now.tainted.is_some();
        let harm = if is_evicted { "evicted" } else { "marked not ready" };
        (is_evicted || (before.ready && !now.ready)).then_some((node, harm, version))
    });
    let of_pods = changes(&pods, &new).filter_map(|(before, now, version)| {
        (before.ready && !now.ready && !now.deleting).then_some((now.node.as_str(), "marked not ready", version))
    });

    let mut violations = Vec::new();
    for (node, harm, version) in of_nodes.chain(of_pods) {
        let time = version.time();
        let Some(end) = ends.iter().find(|end| (**end..**end + AFTERMATH).contains(&time)) else { continue };

        // The outage hides a node's recovery from an earlier fault, so faults count from before it began.
        let earlier = history.faults.iter().rfind(|fault| fault.name == QUORUM_LOST && fault.time < *end);
        let from = earlier.map_or(*end, |begin| begin.time).saturating_sub(NODE_RECOVERY_MAX);
        if !NODE_PARTS.iter().any(|part| had_fault(history, node, part, from, time)) {
            let explanation =
                format!("{} was {harm} after the masters were away, though {node} had no fault", version.object);
            violations.push(violation("healthy-node-harmed", explanation, &[], vec![version.bar(harm)]));
        }
    }

    Verdict::new("healthy-nodes", ends.len(), format!("{} losses of quorum", ends.len()), violations)
}

/// Whether nodes got their `NoExecute` taints no faster than the default rate allows in one zone. It applies only to
/// runs with faults: the rate and the zones of an external cluster are unknown.
pub fn eviction_rate(history: &History) -> Verdict {
    let nodes = versions(history, "nodes/");
    let ready = ready_node();
    let taints: Vec<(i64, &Version<'_>)> = changes(&nodes, &ready)
        .filter(|(before, ..)| before.tainted.is_none() && !history.faults.is_empty())
        .filter_map(|(_, now, version)| Some((now.tainted?, version)))
        .collect();

    let too_close = taints.windows(2).filter_map(|pair| {
        let [(first_added, first), (second_added, second)] = pair else { return None };
        // Each clock alone can be wrong: a master's may have jumped, and a watch may deliver both events late.
        let seconds = first_added.abs_diff(*second_added).max(second.time().abs_diff(first.time()) / SECOND);
        let is_one_term = !masters_had_fault(history, first.time().saturating_sub(FAILOVER_MAX), second.time());
        (first.object != second.object && is_one_term && seconds < TAINT_INTERVAL_SECONDS_MIN).then(|| {
            let explanation = format!("{} was tainted for eviction {seconds} s after {}", second.object, first.object);
            violation("evicted-too-fast", explanation, &[], vec![first.bar("tainted"), second.bar("tainted")])
        })
    });

    Verdict::new(
        "eviction-rate",
        taints.len(),
        format!("{} nodes tainted for eviction", taints.len()),
        too_close.collect(),
    )
}

/// Whether a fault that is not a worker's was active between `from` and `to`. As upstream's, a new leader's rate limit starts afresh.
fn masters_had_fault(history: &History, from: u64, to: u64) -> bool {
    let is_of_worker = |detail: &str| NODE_PARTS.iter().any(|part| detail.starts_with('n') && detail.ends_with(part));
    let has_ended =
        |id| history.faults.iter().any(|end| end.id == id && end.phase == FaultPhase::End && end.time < from);
    let mut begun = history.faults.iter().filter(|fault| fault.phase != FaultPhase::End && fault.time <= to);
    begun.any(|fault| !is_of_worker(&fault.detail) && !has_ended(fault.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Fault, KeyEvent, WatchMessage, WatchStep};

    /// A history of faults `(name, detail, begin, end)` and of versions `(time, object, facts)`; times in seconds.
    fn history(faults: &[(&str, &str, u64, u64)], versions: &[(u64, &str, &str)]) -> History {
        let mut history = History::default();
        for (id, (name, detail, begin, end)) in (1..).zip(faults) {
            for (time, phase) in [(begin, FaultPhase::Begin), (end, FaultPhase::End)] {
                history.faults.push(Fault {
                    time: time * SECOND,
                    id,
                    name: (*name).into(),
                    phase,
                    detail: (*detail).into(),
                });
            }
        }
        for (revision, (time, key, facts)) in (1..).zip(versions) {
            let event = KeyEvent {
                key: (*key).into(),
                value: Some((*facts).into()),
                mod_revision: revision,
                ..KeyEvent::default()
            };
            let step = WatchStep::Events { revision, events: vec![event] };
            history.watches.push(WatchMessage { time: time * SECOND, watcher: "m1".into(), step });
        }
        history
    }

    const OUTAGE: (&str, &str, u64, u64) = (QUORUM_LOST, "m1 m2", 100, 120);

    #[test]
    fn only_a_node_with_a_fault_of_its_own_may_be_marked_after_an_outage() {
        let violations =
            |faults: &[_], time| healthy_nodes(&history(faults, &[(time, "nodes/n1-0", "{}")])).violations.len();
        assert_eq!([violations(&[OUTAGE], 122), violations(&[OUTAGE], 50), violations(&[OUTAGE], 141)], [1, 0, 0]);
        assert_eq!(violations(&[("node-lost", "n1 host", 70, 95), OUTAGE], 122), 0);
        assert_eq!(violations(&[("node-lost", "n2 host", 70, 95), OUTAGE], 122), 1);
    }

    #[test]
    fn a_healthy_nodes_pod_stays_ready_unless_it_is_deleted() {
        let violations = |after: &str| {
            let versions = [(90, "pods/a/p", r#"{"node":"n1","ready":true}"#), (122, "pods/a/p", after)];
            healthy_nodes(&history(&[OUTAGE], &versions)).violations.len()
        };
        assert_eq!([violations(r#"{"node":"n1"}"#), violations(r#"{"node":"n1","deleting":true}"#)], [1, 0]);
    }

    #[test]
    fn taints_are_too_close_only_if_both_clocks_say_so() {
        let violations = |seen: u64, added: &str| {
            let second = format!(r#"{{"tainted":{added}}}"#);
            let versions = [
                (10, "nodes/a", r#"{"tainted":1000}"#),
                (11, "nodes/a", r#"{"tainted":1000}"#),
                (seen, "nodes/b", &second),
            ];
            eviction_rate(&history(&[("node-lost", "n1 host", 0, 30)], &versions)).violations.len()
        };
        assert_eq!(
            [violations(12, "1001"), violations(20, "1010"), violations(12, "1010"), violations(20, "1001")],
            [1, 0, 0, 0]
        );
    }
}
