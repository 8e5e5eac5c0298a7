//! The result of a run, from Ginkgo's JSON report.

use std::{collections::BTreeMap, fmt};

use serde_json::Value;

/// Characters of a failure message that are printed.
const MESSAGE_CHARS_MAX: usize = 300;
/// The failure of a spec that was running when the time of the whole run ended.
const OUT_OF_TIME: &str = "A suite timeout occurred";

#[derive(Debug, Default)]
pub struct Tally {
    /// Specs that the filters selected, and that apply.
    selected: u64,
    /// Passed and run specs, by SIG.
    groups: BTreeMap<String, (u64, u64)>,
    /// Name and reason of each spec or setup step that did not pass.
    failures: BTreeMap<String, String>,
    /// The number of specs that skipped themselves for each reason that the set allows.
    inapplicable: BTreeMap<String, u64>,
}

impl Tally {
    /// A spec does not apply if it skips itself for a reason that contains one of `inapplicable`.
    pub fn of(report: &Value, inapplicable: &[&str]) -> Self {
        let mut tally = Self::default();
        for suite in items(report) {
            tally.selected += suite["PreRunStats"]["SpecsThatWillRun"].as_u64().unwrap_or(0);
            for spec in items(&suite["SpecReports"]) {
                tally.add(spec, inapplicable);
            }
        }
        tally
    }

    /// Whether every selected spec ran and passed. A spec that skips itself for another reason has not passed.
    pub fn all_passed(&self) -> bool {
        self.selected > 0 && self.passed() == self.selected && self.failures.is_empty()
    }

    /// For a run that may end before its specs do.
    pub fn all_that_ran_passed(&self) -> bool {
        self.passed() > 0 && self.failures.is_empty()
    }

    fn add(&mut self, spec: &Value, inapplicable: &[&str]) {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let state = text(&spec["State"]);
        let node_type = text(&spec["LeafNodeType"]);
        let message = text(&spec["Failure"]["Message"]).split_whitespace().collect::<Vec<_>>().join(" ");

        // Specs that the filters left out are reported as skipped too, but without a reason.
        if state == "pending" || (state == "skipped" && message.is_empty()) {
            return;
        }
        if node_type == "It" && message == OUT_OF_TIME {
            return;
        }
        if state == "skipped" && inapplicable.iter().any(|reason| message.contains(reason)) {
            self.selected = self.selected.saturating_sub(1);
            *self.inapplicable.entry(message).or_default() += 1;
            return;
        }

        let mut name = node_type;
        if name == "It" {
            let parts: Vec<_> =
                items(&spec["ContainerHierarchyTexts"]).chain([&spec["LeafNodeText"]]).map(text).collect();
            name = parts.join(" ");

            let group =
                name.split_once("[sig-").and_then(|(_, rest)| rest.split_once(']')).map_or("other", |(sig, _)| sig);
            let (passed, ran) = self.groups.entry(group.to_owned()).or_default();
            *passed += u64::from(state == "passed");
            *ran += 1;
        }

        if state != "passed" {
            self.failures
                .insert(name, format!("{state}: {}", message.chars().take(MESSAGE_CHARS_MAX).collect::<String>()));
        }
    }

    fn passed(&self) -> u64 {
        self.groups.values().map(|(passed, _)| passed).sum()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (reason, count) in &self.inapplicable {
            writeln!(out, "{count:>4} do not apply: {reason}")?;
        }
        for (name, reason) in &self.failures {
            writeln!(out, "FAIL {name}\n     {reason}")?;
        }

        let groups: Vec<_> =
            self.groups.iter().map(|(group, (passed, ran))| format!("{group} {passed}/{ran}")).collect();
        writeln!(out, "{}", groups.join(", "))?;

        let passed = self.passed();
        let ran = self.groups.values().map(|(_, ran)| ran).sum::<u64>();
        let not_run = self.selected.saturating_sub(ran);
        writeln!(out, "{passed} of {} passed, {} failed, {not_run} not run", self.selected, ran - passed)
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec(name: &str, state: &str, message: &str) -> Value {
        json!({"LeafNodeType": "It", "ContainerHierarchyTexts": ["[sig-apps]"], "LeafNodeText": name, "State": state,
            "Failure": {"Message": message}})
    }

    fn tally(selected: u64, specs: &[Value]) -> Tally {
        Tally::of(&json!([{"PreRunStats": {"SpecsThatWillRun": selected}, "SpecReports": specs}]), &["no snapshots"])
    }

    #[test]
    fn failures_are_named_and_specs_outside_the_filter_are_not_counted() {
        let specs = [spec("a", "passed", ""), spec("b", "failed", "no\n pod"), spec("c", "skipped", "")];
        let expected = "FAIL [sig-apps] b\n     failed: no pod\napps 1/2\n1 of 2 passed, 1 failed, 0 not run\n";
        assert_eq!(tally(2, &specs).to_string(), expected);
        assert!(!tally(2, &specs).all_passed());
        assert!(tally(1, &[spec("a", "passed", ""), spec("c", "skipped", "")]).all_passed());
    }

    #[test]
    fn a_spec_may_skip_itself_only_for_a_reason_of_the_set() {
        let beside_a_pass = |state| tally(2, &[spec("a", "passed", ""), spec("b", state, "has no snapshots")]);

        assert!(beside_a_pass("skipped").all_passed());
        assert!(beside_a_pass("skipped").to_string().starts_with("   1 do not apply: has no snapshots\n"));
        assert!(!beside_a_pass("failed").all_passed());
        assert!(!tally(1, &[spec("a", "skipped", "has no snapshots")]).all_passed(), "nothing ran");
    }

    #[test]
    fn a_spec_that_the_end_of_the_run_cuts_short_has_not_run() {
        let cut_short = tally(3, &[spec("a", "passed", ""), spec("b", "timedout", OUT_OF_TIME)]);
        assert!(cut_short.to_string().ends_with("1 of 3 passed, 0 failed, 2 not run\n"));
        assert!(cut_short.all_that_ran_passed() && !cut_short.all_passed());

        let too_slow = tally(3, &[spec("a", "passed", ""), spec("b", "timedout", "A spec timeout occurred")]);
        assert!(!too_slow.all_that_ran_passed());
    }

    #[test]
    fn a_run_passes_only_if_every_selected_spec_ran() {
        assert!(!tally(0, &[]).all_passed(), "nothing was selected");
        assert!(!tally(2, &[spec("a", "passed", ""), spec("b", "skipped", "")]).all_passed(), "the time ran out");
        assert!(!tally(1, &[spec("a", "skipped", "needs two nodes")]).all_passed());
        let teardown = json!({"LeafNodeType": "SynchronizedAfterSuite", "State": "failed"});
        assert!(!tally(1, &[spec("a", "passed", ""), teardown]).all_passed());
    }
}
