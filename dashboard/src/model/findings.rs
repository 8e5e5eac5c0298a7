//! What the masters of an installed cluster have last found: the list that `xebec status` prints.

use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

use super::health::{Health, State};

/// The masters check twice a minute. An older record promises nothing.
const AGE_MAX: SignedDuration = SignedDuration::from_secs(180);

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The one that has made the checks.
    master: String,
    checked: Timestamp,
    /// Causes that the record had no space for.
    omitted: usize,
    findings: Vec<Finding>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Finding {
    check: String,
    severity: String,
    subjects: Vec<String>,
    since: Option<Timestamp>,
    message: String,
    consequences: Vec<Finding>,
}

impl Record {
    pub fn is_current(&self, now: Timestamp) -> bool {
        now.duration_since(self.checked).abs() <= AGE_MAX
    }

    /// What needs attention, each with what it is about. A cause is followed by its consequences.
    pub fn problems(&self, now: Timestamp) -> Vec<(String, State)> {
        let note = |word, detail: String| ("Cluster".to_owned(), State::new(Health::Warning, word).because(detail));
        if !self.is_current(now) {
            let detail = format!("No master has recorded a check since {:.0}: run `xebec status`.", self.checked);
            return vec![note("Not checked", detail)];
        }

        let mut problems = Vec::new();
        for cause in &self.findings {
            problems.push(self.problem(cause, ""));
            problems.extend(cause.consequences.iter().map(|consequence| self.problem(consequence, "As a result: ")));
        }
        if self.omitted > 0 {
            problems.push(note("More", format!("{} further findings: run `xebec status`.", self.omitted)));
        }
        problems
    }

    /// Whether a finding names this node, so that it needs no row of its own.
    pub fn names_node(&self, node: &str, now: Timestamp) -> bool {
        let mut all = self.findings.iter().flat_map(|cause| [cause].into_iter().chain(&cause.consequences));
        self.is_current(now) && all.any(|one| one.check == "nodes" && one.subjects.iter().any(|name| name == node))
    }

    fn problem(&self, finding: &Finding, prefix: &str) -> (String, State) {
        let subject = if finding.subjects.is_empty() { "Cluster".to_owned() } else { finding.subjects.join(", ") };
        let health = if finding.severity == "failure" { Health::Failed } else { Health::Warning };
        let since = finding.since.map(|since| format!(" since {since:.0}")).unwrap_or_default();

        let detail = format!("{prefix}{} (Seen from {}{since}.)", finding.message, self.master);
        (subject, State::new(health, &finding.check).because(detail))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn record() -> Record {
        let node = json!({"check": "nodes", "severity": "warning", "subjects": ["m2"], "message": "Silent."});
        let master = json!({
            "check": "masters", "severity": "failure", "subjects": ["m2"], "since": "1970-01-01T00:00:00Z",
            "message": "Down.", "consequences": [node],
        });
        serde_json::from_value(json!({"master": "m1", "checked": "1970-01-01T00:00:00Z", "findings": [master]}))
            .unwrap()
    }

    #[test]
    fn a_cause_is_followed_by_its_consequences() {
        let now = Timestamp::UNIX_EPOCH + AGE_MAX;
        let [(subject, cause), (_, consequence)] = &record().problems(now)[..] else { panic!("expected two") };

        assert_eq!((&**subject, cause.health), ("m2", Health::Failed));
        assert_eq!(cause.detail, "Down. (Seen from m1 since 1970-01-01T00:00:00Z.)");
        assert!(consequence.detail.starts_with("As a result: Silent."));
        assert!(record().names_node("m2", now) && !record().names_node("m3", now));
    }

    #[test]
    fn an_old_record_is_itself_the_problem() {
        let now = Timestamp::UNIX_EPOCH + AGE_MAX * 2;
        let [(_, state)] = &record().problems(now)[..] else { panic!("expected one") };

        assert_eq!(state.word, "Not checked");
        assert!(!record().names_node("m2", now));
    }
}
