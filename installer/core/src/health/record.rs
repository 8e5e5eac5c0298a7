//! The list as the masters keep it in the store. The dashboard and the metrics show it, and it dates the findings.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Check, Finding, Health, Severity};

/// An older record says nothing of what has happened since: the masters were off, or it comes from a backup.
const AGE_MAX: SignedDuration = SignedDuration::from_secs(300);
/// Bounds of its size, since the dashboard reads it several times a second.
const FINDINGS_MAX: usize = 30;
const CONSEQUENCES_MAX: usize = 10;
const SUBJECTS_MAX: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The one that has made the checks.
    pub master: String,
    pub checked: Timestamp,
    /// Causes that are left out.
    pub omitted: usize,
    /// By check and severity, also of what is left out.
    pub counts: Vec<(Check, Severity, usize)>,
    #[serde(flatten)]
    pub health: Health,
}

impl Record {
    /// Findings that have no date yet get `now`.
    pub fn new(master: String, now: Timestamp, mut health: Health) -> Self {
        let mut counts = BTreeMap::new();
        for finding in health.all() {
            *counts.entry((finding.check, finding.severity)).or_default() += 1;
        }
        let counts = counts.into_iter().map(|((check, severity), count)| (check, severity, count)).collect();

        let omitted = health.findings.len().saturating_sub(FINDINGS_MAX);
        health.findings.truncate(FINDINGS_MAX);
        health.for_each_mut(|finding| {
            finding.since.get_or_insert(now);
            finding.subjects.truncate(SUBJECTS_MAX);
            finding.consequences.truncate(CONSEQUENCES_MAX);
        });
        Self { master, checked: now, omitted, counts, health }
    }

    pub fn count(&self, check: Check, severity: Severity) -> usize {
        let found =
            self.counts.iter().find(|(of_check, of_severity, _)| (*of_check, *of_severity) == (check, severity));
        found.map_or(0, |(_, _, count)| *count)
    }

    /// Gives the findings of `health` that have no date the one that they have here.
    pub fn date(&self, health: &mut Health, now: Timestamp) {
        if now.duration_since(self.checked).abs() > AGE_MAX {
            return;
        }

        health.for_each_mut(|finding| {
            let is_same = |known: &&Finding| {
                (known.check, known.severity) == (finding.check, finding.severity)
                    && known.subjects.first() == finding.subjects.first()
                    && (!finding.subjects.is_empty() || opening(known).eq(opening(finding)))
            };
            finding.since = finding.since.or_else(|| self.health.all().find(is_same)?.since);
        });
    }
}

/// What tells two findings of one check apart if they have no subject. The rest may quote a changing error.
fn opening(finding: &Finding) -> impl Iterator<Item = &str> {
    finding.message.split(' ').take(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn down(masters: impl IntoIterator<Item = usize>) -> Health {
        let finding = |number| Finding::failure(Check::Masters, "It is down.").of(format!("m{number}"));
        Health::new(masters.into_iter().map(finding).collect(), [].into())
    }

    #[test]
    fn a_finding_keeps_the_time_at_which_a_recent_record_first_had_it() {
        let start = Timestamp::UNIX_EPOCH;
        let stored = serde_json::to_string(&Record::new("m1".into(), start, down([2]))).unwrap();
        let record: Record = serde_json::from_str(&stored).unwrap();

        let mut soon = down([2, 3]);
        record.date(&mut soon, start + AGE_MAX);
        assert_eq!(soon.to_string(), "It is down. (Since 1970-01-01T00:00:00Z.)\nIt is down.\n");

        let mut late = down([2]);
        record.date(&mut late, start + AGE_MAX * 2);
        assert_eq!(late.findings[0].since, None);
    }

    #[test]
    fn a_record_is_bounded_and_still_counts_everything() {
        let record = Record::new("m1".into(), Timestamp::UNIX_EPOCH, down(0..100));

        assert_eq!((record.health.findings.len(), record.omitted), (FINDINGS_MAX, 100 - FINDINGS_MAX));
        assert_eq!(record.count(Check::Masters, Severity::Failure), 100);
        assert_eq!(record.count(Check::Masters, Severity::Warning), 0);
    }
}
