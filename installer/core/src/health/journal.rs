//! What follows from each API server's report on its journal of changes (ADR 201).

use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

use super::{Check, Finding, finding::printable, servers::Servers};
use crate::names::listed;

/// Changes that no master has recorded are a finding for so long. They do not return, and `xebec changes` goes on naming them.
const RECENT_GAP: SignedDuration = SignedDuration::from_hours(1);

/// One API server's report.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Journal {
    /// Why it keeps failing.
    pub error: Option<String>,
    /// Newest first.
    pub gaps: Vec<Gap>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Gap {
    pub until: Timestamp,
    /// Its times and its cause, with the segment's name.
    pub message: String,
    /// Whether a segment is damaged or missing.
    #[serde(rename = "damage")]
    pub is_damage: bool,
}

pub(super) fn findings(servers: &Servers, now: Timestamp) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut with_recent_gap = Vec::new();
    for (name, server) in servers {
        let Some(journal) = &server.self_check.journal else { continue };

        if let Some(error) = &journal.error {
            let message = format!(
                "{name} cannot write its journal of changes ({}): free or repair that disk, or set another journal-dir.",
                printable(error)
            );
            findings.push(Finding::warning(Check::Journal, message).of(name));
        }
        if let Some(gap) = journal.gaps.iter().find(|gap| gap.is_damage) {
            let message = format!(
                "{name} has lost a part of its journal ({}): check its disk, and start any master that is down. If no master has a \
                 copy, this ends when that part expires.",
                printable(&gap.message)
            );
            findings.push(Finding::warning(Check::Journal, message).of(name));
        }

        let is_recent = |gap: &&Gap| !gap.is_damage && now.duration_since(gap.until) < RECENT_GAP;
        with_recent_gap.extend(journal.gaps.iter().find(is_recent).map(|gap| (name.clone(), gap)));
    }

    // One finding, since a gap that stays is on all masters.
    if let Some((_, gap)) = with_recent_gap.first() {
        let subjects: Vec<String> = with_recent_gap.iter().map(|(name, _)| name.clone()).collect();
        let message = format!(
            "The journal of {} has a gap ({}): start any master that is down, which may have those changes. Otherwise they cannot be \
             undone, and this ends after an hour.",
            listed(&subjects),
            printable(&gap.message)
        );
        findings.push(Finding { subjects, ..Finding::warning(Check::Journal, message) });
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::health::servers::Server;

    /// At noon, of the masters m1, m2 and so on.
    fn messages(self_checks: &[Value]) -> Vec<String> {
        let server = |(index, self_check): (usize, &Value)| {
            let self_check = serde_json::from_value(self_check.clone()).unwrap();
            (format!("m{}", index + 1), Server { self_check, ..Server::default() })
        };
        let servers: Servers = self_checks.iter().enumerate().map(server).collect();
        findings(&servers, "2026-01-05T12:00:00Z".parse().unwrap()).into_iter().map(|finding| finding.message).collect()
    }

    fn with_gap(time: &str, message: &str, is_damage: bool) -> Value {
        let gap = json!({"until": format!("2026-01-05T{time}:00Z"), "message": message, "damage": is_damage});
        json!({"journal": {"error": null, "gaps": [gap]}})
    }

    #[test]
    fn a_master_without_a_journal_causes_no_finding() {
        assert!(messages(&[json!({}), json!({"journal": null}), json!({"journal": {"gaps": []}})]).is_empty());
    }

    #[test]
    fn a_failing_disk_and_a_damaged_segment_are_named() {
        let found = messages(&[json!({"journal": {"error": "no space"}}), with_gap("01:00", "a.seg is damaged", true)]);

        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("m1 cannot write its journal of changes (no space)"), "{found:?}");
        assert!(found[1].starts_with("m2 has lost a part of its journal (a.seg is damaged)"), "{found:?}");
    }

    #[test]
    fn a_gap_is_one_finding_for_an_hour() {
        let found = messages(&[with_gap("11:30", "not recorded", false), with_gap("11:31", "not recorded", false)]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("m1") && found[0].contains("m2"), "{found:?}");

        assert!(messages(&[with_gap("10:59", "not recorded", false)]).is_empty());
    }
}
