//! Judges a step of a change by the list before and after it.
//!
//! Only what has become worse counts, so what was already broken blocks no repair. Nor does what a repair brings to light: a check
//! that could not be made before is not compared, nor what only working control loops can show.

use std::time::Duration;

use super::{Check, Finding, Health, Severity};

/// Time in which the effects of a restart must have passed.
pub const WORSE_MAX: Duration = Duration::from_secs(60);

pub struct Comparison<'a> {
    pub before: &'a Health,
    /// Hosts whose findings the step cannot have caused.
    pub excused: &'a [String],
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Pass,
    /// These are worse, and may still recover.
    Wait(Vec<Finding>),
    Stop(Vec<Finding>),
}

impl Comparison<'_> {
    /// `waited` is the time from the first list after the step to the start of this one. Every list in between was worse.
    pub fn judge(&self, after: &Health, waited: Duration) -> Verdict {
        let causes = after.findings.iter().filter(|cause| !cause.is_only_of(self.excused));
        let worse = causes.flat_map(Finding::with_consequences).filter(|finding| self.is_worse(finding));
        let worse: Vec<_> = worse.cloned().collect();

        if worse.is_empty() {
            Verdict::Pass
        } else if waited < WORSE_MAX {
            Verdict::Wait(worse)
        } else {
            Verdict::Stop(worse)
        }
    }

    /// Without the controllers no node is marked as lost, and no pod, deletion or webhook is tried.
    fn was_hidden(&self, finding: &Finding) -> bool {
        use Check::{Namespaces, Nodes, PodStarts, Webhooks};

        let needs_loops =
            finding.severity == Severity::Warning && matches!(finding.check, Nodes | PodStarts | Namespaces | Webhooks);
        let had_begun = finding.first_seen.zip(self.before.taken).is_some_and(|(first, taken)| first <= taken);
        had_begun
            || self.before.unchecked.contains(&finding.check)
            || (needs_loops && self.before.all().any(|known| known.check == Check::ControlLoops))
    }

    fn is_worse(&self, finding: &Finding) -> bool {
        if !finding.check.judges_changes() || finding.is_denial || self.was_hidden(finding) {
            return false;
        }

        let is_as_bad = |known: &&Finding| known.check == finding.check && known.severity >= finding.severity;
        let known: Vec<_> = self.before.all().filter(is_as_bad).collect();
        let was_general = known.iter().any(|known| known.subjects.is_empty());
        let subjects: Vec<_> = known.iter().flat_map(|known| known.subjects.clone()).collect();
        !was_general && !finding.is_only_of(&subjects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Check::*;

    fn health(findings: impl Into<Vec<Finding>>) -> Health {
        Health::new(findings.into(), [].into())
    }

    #[test]
    fn a_namespace_stops_a_step_only_if_that_may_have_held_up_its_deletion() {
        let at = |second| jiff::Timestamp::from_second(second).unwrap();
        let before = Health { taken: Some(at(100)), ..health([]) };
        let passes = |obstacle: &str, since| {
            let condition = serde_json::json!({"type": obstacle, "status": "True", "lastTransitionTime": at(since)});
            let list =
                serde_json::json!({"items": [{"metadata": {"name": "t"}, "status": {"conditions": [condition]}}]});
            let after = health(crate::health::namespaces::findings(&list, at(200)));

            assert_eq!(after.findings.len(), 1);
            Comparison { before: &before, excused: &[] }.judge(&after, WORSE_MAX) == Verdict::Pass
        };

        assert!(passes("NamespaceDeletionDiscoveryFailure", 90) && !passes("NamespaceDeletionDiscoveryFailure", 110));
        assert!(passes("NamespaceFinalizersRemaining", 110));
    }

    fn silent(node: &str) -> Finding {
        Finding::warning(Nodes, "silent").of(node)
    }

    fn passes(before: &Health, after: impl Into<Vec<Finding>>) -> bool {
        Comparison { before, excused: &["m3".into()] }.judge(&health(after), WORSE_MAX) == Verdict::Pass
    }

    #[test]
    fn a_new_finding_stops_a_change_only_after_a_minute() {
        let comparison = Comparison { before: &health([silent("n1")]), excused: &[] };
        let after = health([silent("n1"), silent("n2")]);

        assert_eq!(comparison.judge(&after, WORSE_MAX / 2), Verdict::Wait(vec![silent("n2")]));
        assert_eq!(comparison.judge(&after, WORSE_MAX), Verdict::Stop(vec![silent("n2")]));
    }

    #[test]
    fn a_finding_is_worse_if_it_is_more_severe_or_has_spread() {
        let one_master = Finding::failure(StoreWrites, "m2").of("m2");

        assert!(!passes(&health([silent("n1")]), [Finding::failure(Nodes, "no node reports").of("n1")]));
        assert!(!passes(&health([one_master]), [Finding::failure(StoreWrites, "all")]));
    }

    #[test]
    fn what_was_broken_or_hidden_before_blocks_no_repair() {
        let all_silent = health([Finding::failure(Nodes, "no node reports").of("n1").of("n2")]);
        assert!(passes(&all_silent, [silent("n2")]));

        let no_writes = health([Finding::failure(StoreWrites, "all")]);
        assert!(passes(&no_writes, [Finding::failure(StoreWrites, "m2").of("m2")]));

        let blind = Health::new(Vec::new(), [Nodes].into());
        assert!(passes(&blind, [silent("n1")]));

        let at = |second| jiff::Timestamp::from_second(second).ok();
        let sandboxes =
            |first| [Finding { first_seen: at(first), ..Finding::warning(PodStarts, "no sandbox").of("n1") }];
        let early = Health { taken: at(10), ..health([]) };
        assert!(passes(&early, sandboxes(5)) && !passes(&early, sandboxes(15)));

        let idle = health([Finding::warning(ControlLoops, "no pod is created").of("controllers")]);
        assert!(passes(&idle, [silent("n1")]) && !passes(&idle, [Finding::failure(Nodes, "no node reports")]));
    }

    #[test]
    fn a_tenants_quota_takes_no_change_back() {
        assert!(passes(
            &health([]),
            [Finding { is_denial: true, ..Finding::warning(Quotas, "full").of("shop/small") }]
        ));
    }

    #[test]
    fn an_unfinished_change_and_an_excused_master_with_its_consequences_do_not_count() {
        let unfinished = Finding::warning(Configuration, "versions differ");
        let webhook = Finding { needs: vec!["m3".into()], ..Finding::warning(Webhooks, "webhook").of("w") };
        let down = |master: &str| Finding::failure(Masters, "down").of(master);

        assert!(passes(&health([]), [unfinished, down("m3"), silent("m3"), webhook]));
        assert!(!passes(&health([]), [down("m2")]));
    }
}
