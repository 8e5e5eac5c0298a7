//! All findings at one time, with each consequence under its cause.

use std::{cmp::Reverse, collections::BTreeSet, fmt};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Check, Finding, Severity};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The causes. Those that are or explain a failure come first.
    pub findings: Vec<Finding>,
    /// The checks whose evidence could not be read.
    pub unchecked: BTreeSet<Check>,
    /// When its evidence was complete, for a list that a later one is compared with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken: Option<Timestamp>,
}

/// The outcome of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    Ok,
    Unchecked,
    Warning,
    Failure,
}

impl Health {
    pub fn new(mut findings: Vec<Finding>, unchecked: BTreeSet<Check>) -> Self {
        findings.sort_by_key(|finding| finding.check);

        // One that has been folded is no longer a candidate, so two that explain each other are both kept.
        let mut next = 0;
        while next < findings.len() {
            let explains = |cause: &Finding| cause.with_consequences().any(|one| one.explains(&findings[next]));
            let is_cause = |other: &usize| *other != next && explains(&findings[*other]);
            let Some(cause) = (0..findings.len()).find(is_cause) else {
                next += 1;
                continue;
            };

            let mut consequence = findings.remove(next);
            let further = std::mem::take(&mut consequence.consequences);
            let cause = &mut findings[if cause < next { cause } else { cause - 1 }];
            cause.consequences.push(consequence);
            cause.consequences.extend(further);
        }

        findings.sort_by_key(|cause| Reverse(cause.with_consequences().map(|finding| finding.severity).max()));
        Self { findings, unchecked, taken: None }
    }

    /// Causes and consequences alike.
    pub fn all(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().flat_map(Finding::with_consequences)
    }

    pub fn messages(&self, severity: Severity) -> Vec<&str> {
        self.all().filter(|finding| finding.severity == severity).map(|finding| finding.message.as_str()).collect()
    }

    pub fn state(&self, check: Check) -> State {
        let worst = self.all().filter(|finding| finding.check == check).map(|finding| finding.severity).max();
        match worst {
            Some(Severity::Failure) => State::Failure,
            _ if self.unchecked.contains(&check) => State::Unchecked,
            Some(Severity::Warning) => State::Warning,
            None => State::Ok,
        }
    }

    pub(super) fn for_each_mut(&mut self, mut change: impl FnMut(&mut Finding)) {
        for cause in &mut self.findings {
            change(cause);
            cause.consequences.iter_mut().for_each(&mut change);
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.findings.is_empty() {
            return writeln!(out, "Nothing needs attention.");
        }

        for cause in &self.findings {
            writeln!(out, "{cause}")?;
            for consequence in &cause.consequences {
                writeln!(out, "  As a result: {consequence}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Check::*, *};

    fn text(findings: impl Into<Vec<Finding>>) -> String {
        Health::new(findings.into(), BTreeSet::new()).to_string()
    }

    fn webhook_on(node: &str) -> Finding {
        Finding { needs: vec![node.into()], ..Finding::warning(Webhooks, "webhook").of("w") }
    }

    #[test]
    fn a_chain_of_consequences_is_folded_under_its_first_cause() {
        let folded = text([
            webhook_on("n1"),
            Finding::warning(Nodes, "n2 is silent").of("n2"),
            Finding::warning(Nodes, "n1 is silent").of("n1"),
            Finding::warning(NodeCertificates, "n1 has expired").of("n1"),
        ]);
        assert_eq!(folded, "n1 has expired\n  As a result: n1 is silent\n  As a result: webhook\nn2 is silent\n");
    }

    #[test]
    fn one_master_that_is_down_explains_only_what_concerns_its_machine() {
        let folded = text([
            Finding::failure(ControlLoops, "no leader"),
            Finding::warning(Nodes, "node m2").of("m2"),
            Finding::failure(Masters, "master m2").of("m2"),
        ]);
        assert_eq!(folded, "master m2\n  As a result: node m2\nno leader\n");
    }

    #[test]
    fn a_webhook_that_blocks_heartbeats_comes_first_although_its_own_node_is_silent() {
        let folded = text([
            Finding::failure(VirtualIp, "address"),
            Finding::failure(Nodes, "no node reports").of("n1"),
            Finding { blocks_leases: true, ..webhook_on("n1") },
            Finding::warning(Dns, "dns").of("n2"),
        ]);
        assert_eq!(folded, "address\nwebhook\n  As a result: no node reports\ndns\n");
    }

    #[test]
    fn a_check_that_was_not_made_is_not_ok() {
        let health = Health::new(vec![Finding::failure(Masters, "no quorum")], [Nodes].into());

        assert_eq!(
            [Masters, Nodes, Backups].map(|check| health.state(check)),
            [State::Failure, State::Unchecked, State::Ok]
        );
        assert_eq!(text([]), "Nothing needs attention.\n");
    }
}
