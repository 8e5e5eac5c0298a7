//! One thing that does not work, and which other findings it explains.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Check;

/// Findings of one check that get a line of their own. A last one counts the others.
pub const LINES_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    Warning,
    /// Clients are affected, or would be by the next restart or failure.
    Failure,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    pub check: Check,
    pub severity: Severity,
    /// The hosts or objects. Empty if it concerns the whole cluster.
    pub subjects: Vec<String>,
    /// `None` if it is seen for the first time, and its evidence has no date.
    pub since: Option<Timestamp>,
    /// What is wrong, and what to do.
    pub message: String,
    pub consequences: Vec<Finding>,
    /// What the subject needs: the nodes on which its pods run, the aggregated APIs that a namespace waits for, or a write that may be denied.
    #[serde(skip)]
    pub(crate) needs: Vec<String>,
    /// Whether the subject rejects writes of Leases, without which no node or leader seems to work.
    #[serde(skip)]
    pub(crate) blocks_leases: bool,
    /// Whether the subject is a policy, a quota or a finalizer that does what its author has written. No change of the masters causes that.
    #[serde(skip)]
    pub(crate) is_denial: bool,
    /// What it denies, as `RESOURCE in NAMESPACE`.
    #[serde(skip)]
    pub(crate) denied: Vec<String>,
    /// The earliest sign of it, which may be from before it had lasted long enough to be a finding.
    #[serde(skip)]
    pub(crate) first_seen: Option<Timestamp>,
}

impl Finding {
    pub fn warning(check: Check, message: impl Into<String>) -> Self {
        Self {
            check,
            severity: Severity::Warning,
            subjects: Vec::new(),
            since: None,
            message: message.into(),
            consequences: Vec::new(),
            needs: Vec::new(),
            blocks_leases: false,
            is_denial: false,
            denied: Vec::new(),
            first_seen: None,
        }
    }

    pub fn failure(check: Check, message: impl Into<String>) -> Self {
        Self { severity: Severity::Failure, ..Self::warning(check, message) }
    }

    /// Adds a subject.
    pub fn of(mut self, subject: impl Into<String>) -> Self {
        self.subjects.push(subject.into());
        self
    }

    pub fn since(self, since: Option<Timestamp>) -> Self {
        Self { since, ..self }
    }

    /// As [`Self::since`], for evidence that becomes a finding only after a while. A step that began later has not caused it.
    pub(super) fn lasting_since(self, since: Timestamp) -> Self {
        Self { first_seen: Some(since), ..self.since(Some(since)) }
    }

    /// Itself, and then its consequences.
    pub fn with_consequences(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.consequences)
    }

    /// Whether all its subjects are among `names`. One of the whole cluster has none to be among them.
    pub(super) fn is_only_of(&self, names: &[String]) -> bool {
        is_subset(&self.subjects, names)
    }

    /// Whether `other` is to be expected while this lasts.
    pub(super) fn explains(&self, other: &Self) -> bool {
        use Check::*;

        let is_failure = self.severity == Severity::Failure;
        let is_of_cluster = self.subjects.is_empty();
        let has_same_subjects = other.is_only_of(&self.subjects);
        let is_needed = is_subset(&other.needs, &self.subjects);
        // Both are seen by writes of Leases that have stopped.
        let is_general_silence = matches!(other.check, ControlLoops | Nodes) && other.severity == Severity::Failure;

        match (self.check, other.check) {
            (Masters, StoreWrites | StoredObjects | WatchCaches | VirtualIp | Backups | Hardware | Nodes)
                if has_same_subjects =>
            {
                is_failure
            }
            // A member's alarm.
            (StoreWrites, StoreWrites) => !is_of_cluster && other.subjects.is_empty(),
            (Masters | StoreWrites, VirtualIp) => is_failure && is_of_cluster,
            (Masters | StoreWrites, _) => is_failure && is_of_cluster && is_general_silence,
            (StoredObjects, WatchCaches) | (NodeCertificates, Nodes) => has_same_subjects,
            (NodeAccess, Nodes | ServiceRules | NetworkPolicies) => is_failure,
            (ControlLoopAccess, ControlLoops | NetworkPolicies) => true,
            (Nodes | Kubelets | PodNetwork, Webhooks | AggregatedApis) => is_needed,
            (AggregatedApis, Namespaces) => is_needed,
            (Nodes, PodStarts) => has_same_subjects,
            (Webhooks | Quotas, ControlLoops) if is_subset(&other.needs, &self.denied) => true,
            (Webhooks, _) => self.blocks_leases && is_general_silence,
            _ => false,
        }
    }
}

fn is_subset(names: &[String], of: &[String]) -> bool {
    !names.is_empty() && names.iter().all(|name| of.contains(name))
}

/// The first [`LINES_MAX`] of the findings of one check, and one with the subjects of all others. `describe_rest` gets their number.
pub(crate) fn bounded(mut findings: Vec<Finding>, describe_rest: impl FnOnce(usize) -> String) -> Vec<Finding> {
    let rest = findings.split_off(findings.len().min(LINES_MAX));
    if let Some(first) = rest.first() {
        let subjects = rest.iter().flat_map(|finding| finding.subjects.clone()).collect();
        let summary = Finding::warning(first.check, describe_rest(rest.len()));
        findings.push(Finding { subjects, is_denial: first.is_denial, ..summary });
    }
    findings
}

/// Text that a node, a webhook or a user has chosen, on one line and without a terminal's control characters.
pub(crate) fn printable(text: &str) -> String {
    const CHARS_MAX: usize = 400;
    text.chars().take(CHARS_MAX).map(|char| if char.is_control() { ' ' } else { char }).collect()
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.message)?;
        match self.since.map(|since| format!("{since:.0}")) {
            Some(since) if !self.message.contains(&since) => write!(out, " (Since {since}.)"),
            _ => Ok(()),
        }
    }
}
