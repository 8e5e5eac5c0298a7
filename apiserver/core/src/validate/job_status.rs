//! The status of a Job. Any controller may write it (KEP-4368), so its transitions are validated.

use std::collections::HashSet;

use serde_json::Value;
use xebec_api::field::Error;

use super::cursor::{Cursor, list, lookup};
use super::job::{intervals, is_indexed};

checks!(job_status_update, uncounted_pods);

/// Pairs of conditions that are never true together.
const EXCLUSIVE: [(&str, &str); 4] = [
    ("Complete", "Failed"),
    ("Complete", "FailureTarget"),
    ("SuccessCriteriaMet", "Failed"),
    ("SuccessCriteriaMet", "FailureTarget"),
];

fn is(job: &Value, condition: &str) -> bool {
    list(job, "status.conditions").iter().any(|one| one["type"] == condition && one["status"] == "True")
}

fn count(job: &Value, field: &str) -> i64 {
    job["status"][field].as_i64().unwrap_or(0)
}

fn job_status_update(job: &Cursor<'_>) {
    counters(job);
    indexes(job);
    conditions(job);
    times(job);
}

fn counters(job: &Cursor<'_>) {
    let status = job.at("status");
    let spec = &job.value["spec"];

    // An elastic Indexed Job forgets the indexes that it no longer has.
    let is_elastic = is_indexed(spec) && spec["completions"] == spec["parallelism"];
    for field in ["failed"].into_iter().chain((!is_elastic).then_some("succeeded")) {
        if count(job.value, field) < count(job.old, field) {
            status.at(field).or_zero().invalid(format!("cannot decrease the {field} counter"));
        }
    }
    if status.has("ready") && count(job.value, "ready") > count(job.value, "active") {
        status.at("ready").invalid("cannot set more ready pods than active");
    }

    if !is(job.value, "Complete") && !is(job.value, "Failed") {
        return;
    }
    for field in ["active", "terminating"].into_iter().filter(|field| count(job.value, field) > 0) {
        status.at(field).invalid(format!("{field}>0 is invalid for finished job"));
    }

    let uncounted = status.at("uncountedTerminatedPods");
    if uncounted.has("succeeded") || uncounted.has("failed") {
        uncounted.invalid("must be empty for finished job");
    }
}

fn uncounted_pods(pods: &Cursor<'_>) {
    let mut seen = HashSet::new();
    for uid in pods.each("succeeded").chain(pods.each("failed")) {
        match uid.str() {
            "" => uid.invalid("must not be empty"),
            text if !seen.insert(text) => uid.duplicate(text),
            _ => {}
        }
    }
}

fn indexes(job: &Cursor<'_>) {
    let completed = job.at("status.completedIndexes");
    let failed = job.at("status.failedIndexes");
    if !completed.str().is_empty() && !is_indexed(&job.value["spec"]) {
        completed.invalid("cannot set non-empty completedIndexes when non-indexed completion mode");
    }
    if !failed.value.is_null() && !job.has("spec.backoffLimitPerIndex") {
        failed.invalid("cannot set non-null failedIndexes when backoffLimitPerIndex is null");
    }

    let Some(completions) = job.number("spec.completions") else { return };
    let mut all = intervals(&completed, "completedIndexes", completions);
    all.extend(intervals(&failed, "failedIndexes", completions));
    all.sort_unstable();
    if let Some(pair) = all.windows(2).find(|pair| pair[1].0 <= pair[0].1) {
        failed.invalid(format!("failedIndexes and completedIndexes overlap at index: {}", pair[1].0));
    }
}

fn conditions(job: &Cursor<'_>) {
    let invalid = |why: String| {
        job.at("status.conditions").report(|path| Error { bad_value: None, ..Error::invalid(path, "", why) });
    };

    for (one, other) in EXCLUSIVE.into_iter().filter(|(one, other)| is(job.value, one) && is(job.value, other)) {
        invalid(format!("cannot set {one}=True and {other}=true conditions"));
    }
    for (last, interim) in [("Failed", "FailureTarget"), ("Complete", "SuccessCriteriaMet")] {
        if is(job.value, last) && !is(job.value, interim) {
            invalid(format!("cannot set {last}=True condition without the {interim}=true condition"));
        }
    }

    let is_disabled = |condition: &&str| is(job.old, condition) && !is(job.value, condition);
    for condition in ["Failed", "Complete", "FailureTarget"].into_iter().filter(is_disabled) {
        invalid(format!("cannot disable the terminal {condition}=True condition"));
    }
    if is_disabled(&"SuccessCriteriaMet") {
        invalid("cannot disable the SuccessCriteriaMet=True condition".into());
    }
}

fn times(job: &Cursor<'_>) {
    let start = job.at("status.startTime");
    let end = job.at("status.completionTime");
    match (is(job.value, "Complete"), end.value.is_null()) {
        (true, true) => end.required("completionTime is required for Complete jobs"),
        (false, false) => end.invalid("cannot set completionTime when there is no Complete=True condition"),
        _ => {}
    }

    // Times in canonical form sort as text.
    if !end.value.is_null() && end.str() < start.str() {
        end.invalid("must be equal to or after `startTime`");
    }
    if !end.value.is_null() && !lookup(job.old, "status.completionTime").is_null() {
        job.immutable("status.completionTime", "status.completionTime");
    }

    // Suspending a Job clears its start time, and resuming it sets a new one.
    if job.is_true("spec.suspend") || is(job.old, "Suspended") {
        return;
    }
    if start.value.is_null() && (is(job.value, "Complete") || is(job.value, "Failed")) {
        start.required("startTime is required for finished job");
    }
    if !lookup(job.old, "status.startTime").is_null() && job.changed("status.startTime") {
        if job.is_since(36) {
            start.invalid("field is immutable for unsuspended job once set");
        } else {
            start.required("startTime cannot be removed for unsuspended job");
        }
    }
}
