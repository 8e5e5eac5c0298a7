//! Jobs and CronJobs (kubernetes `pkg/apis/batch/validation`).

use std::collections::HashSet;

use serde_json::Value;
use xebec_api::cron::{self, Schedule};
use xebec_api::selector::LabelSelector;
use xebec_api::{meta, name_rules};

use super::cursor::{Cursor, list, lookup, text};
use super::workload::selects_template;

checks!(job, job_create, job_update, job_spec, failure_rule, exit_codes, cron_job, schedule, time_zone);

const CRON_JOB_NAME_BYTES_MAX: usize = 52;
/// Bound of an Indexed Job's parallelism and failed indexes, which its status lists.
const INDEXES_MAX: i64 = 100_000;
/// The same for a Job with more than [`INDEXES_MAX`] completions and a backoff limit per index.
const INDEXES_OF_LARGE_JOB_MAX: i64 = 10_000;
const NEEDS_INDEXES: &str = "requires indexed completion mode";

/// Names of CronJobs: a Job's is eleven characters longer, and labels hold 63.
pub fn cron_job_name(name: &str) -> Vec<String> {
    let mut problems = name_rules::dns_subdomain(name);
    if name.len() > CRON_JOB_NAME_BYTES_MAX {
        problems.push(format!("must be no more than {CRON_JOB_NAME_BYTES_MAX} characters"));
    }
    problems
}

pub(super) fn is_indexed(spec: &Value) -> bool {
    spec["completionMode"] == "Indexed"
}

fn job(job: &Cursor<'_>) {
    let spec = job.at("spec");
    let Some(selector) = spec.get("selector") else {
        spec.at("selector").required("");
        return selects_template(&spec, &LabelSelector::nothing());
    };

    selector.validate_as("meta.v1.LabelSelector");
    let Ok(parsed) = LabelSelector::from_object(selector.value) else { return };
    selects_template(&spec, &parsed);
}

/// Checked only at creation: the selector and the labels cannot change.
fn generated_selector(job: &Cursor<'_>) {
    let spec = job.at("spec");
    let Some(selector) = spec.get("selector") else { return };
    let Ok(parsed) = LabelSelector::from_object(selector.value) else { return };
    if spec.is_true("manualSelector") {
        return;
    }

    let uid = meta::uid(job.value);
    let labels = spec.at("template.metadata.labels");
    let generated = [
        ("controller-uid", uid),
        ("job-name", meta::name(job.value)),
        ("batch.kubernetes.io/controller-uid", uid),
        ("batch.kubernetes.io/job-name", meta::name(job.value)),
    ];
    for (label, wanted) in generated.into_iter().map(|(key, wanted)| (labels.key(key), wanted)) {
        match label.value.as_str() {
            None => label.required(format!("must be '{wanted}'")),
            Some(value) if value != wanted => {
                labels.with(labels.value, label.path.clone()).invalid(format!("must be '{wanted}'"))
            }
            Some(_) => {}
        }
    }

    let generated = generated.into_iter().map(|(key, value)| (key.to_owned(), value.into())).collect();
    if !parsed.matches(Some(&generated)) {
        selector.invalid("`selector` not auto-generated");
    }
}

/// The pods of an Indexed Job have their index in their hostname.
fn job_create(job: &Cursor<'_>) {
    generated_selector(job);

    let completions = job.number("spec.completions").filter(|count| *count > 0 && is_indexed(&job.value["spec"]));
    let Some(hostname) = completions.map(|count| format!("{}-{}", meta::name(job.value), count - 1)) else { return };
    if !name_rules::dns_label(&hostname).is_empty() {
        let why = format!("will not able to create pod with invalid DNS label: {hostname}");
        job.at("metadata.name").or_empty().invalid(why);
    }
}

fn job_spec(spec: &Cursor<'_>) {
    if spec.has("maxFailedIndexes") && !spec.has("backoffLimitPerIndex") {
        spec.at("backoffLimitPerIndex").required("when maxFailedIndexes is specified");
    }
    if is_indexed(spec.value) {
        indexed(spec);
    } else if !spec.has("completionMode") || spec.text("completionMode") == "NonIndexed" {
        let fields = ["backoffLimitPerIndex", "maxFailedIndexes", "successPolicy"];
        for field in fields.into_iter().filter_map(|name| spec.get(name)) {
            field.invalid(NEEDS_INDEXES);
        }
    }

    failure_policy(spec);
    if let Some(policy) = spec.get("podReplacementPolicy") {
        policy.one_of(if spec.has("podFailurePolicy") { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] });
    }

    let restart = spec.at("template.spec.restartPolicy");
    match restart.str() {
        "" | "Always" => restart.required("valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.has("podFailurePolicy") => {
            restart.invalid("only \"Never\" is supported when podFailurePolicy is specified");
        }
        _ => restart.one_of(&["OnFailure", "Never"]),
    }
}

fn indexed(spec: &Cursor<'_>) {
    let at_most = |field: &str, most: i64, why: String| {
        if let Some(field) = spec.get(field)
            && field.int() > most
        {
            field.invalid(why);
        }
    };
    at_most(
        "parallelism",
        INDEXES_MAX,
        format!("must be less than or equal to {INDEXES_MAX} when completion mode is Indexed"),
    );
    at_most("maxFailedIndexes", INDEXES_MAX, format!("must be less than or equal to {INDEXES_MAX}"));

    let Some(completions) = spec.number("completions") else {
        return spec.at("completions").required("when completion mode is Indexed");
    };
    at_most("maxFailedIndexes", completions, "must be less than or equal to completions".into());

    if completions > INDEXES_MAX && spec.has("backoffLimitPerIndex") {
        let when = format!("when completions are above {INDEXES_MAX} and used with backoff limit per index");
        if !spec.has("maxFailedIndexes") {
            spec.at("maxFailedIndexes").required(format!("must be specified when completions is above {INDEXES_MAX}"));
        }
        for field in ["parallelism", "maxFailedIndexes"] {
            let why = format!("must be less than or equal to {INDEXES_OF_LARGE_JOB_MAX} {when}");
            at_most(field, INDEXES_OF_LARGE_JOB_MAX, why);
        }
    }

    if spec.has("successPolicy") && spec.list("successPolicy.rules").is_empty() {
        spec.at("successPolicy.rules")
            .required("at least one rules must be specified when the successPolicy is specified");
    }
    for rule in spec.each("successPolicy.rules") {
        success_rule(&rule, completions);
    }
}

fn success_rule(rule: &Cursor<'_>, completions: i64) {
    if !rule.has("succeededIndexes") && !rule.has("succeededCount") {
        rule.required("at least one of succeededCount or succeededIndexes must be specified");
    }

    let listed = rule.get("succeededIndexes").map(|indexes| {
        intervals(&indexes, "succeededIndexes", completions).iter().map(|(first, last)| last - first + 1).sum()
    });
    let Some(count) = rule.get("succeededCount") else { return };
    if count.int() < 0 {
        count.invalid(super::formats::NEGATIVE);
    }

    for (most, what) in [
        (Some(completions), "the number of specified completions"),
        (listed, "the number of indexes in the specified succeededIndexes field"),
    ] {
        if let Some(most) = most.filter(|most| count.int() > *most) {
            count.invalid(format!("must be less than or equal to {most} ({what})"));
        }
    }
}

/// The first and last index of each interval of a list such as `1,3-5`; none for an invalid list, which is reported.
pub(super) fn intervals(indexes: &Cursor<'_>, name: &str, completions: i64) -> Vec<(i64, i64)> {
    if indexes.str().is_empty() {
        return Vec::new();
    }

    let parse = |text: &str| match text.parse::<i64>() {
        Ok(index) if index >= completions => Err(format!("too large index: {text:?}")),
        Ok(index) => Ok(index),
        Err(_) => Err(format!("cannot convert string to integer for index: {text:?}")),
    };

    let mut previous = -1;
    let interval = |text: &str| {
        let (start, end) = text.split_once('-').map_or((text, None), |(start, end)| (start, Some(end)));
        let start = parse(start)?;
        let end = end.map(parse).transpose()?;
        let unordered =
            |previous, current| Err(format!("non-increasing order, previous: {previous}, current: {current}"));
        let before = std::mem::replace(&mut previous, end.unwrap_or(start));
        match end {
            Some(end) if end <= start => unordered(start, end),
            _ if start <= before => unordered(before, start),
            _ => Ok((start, previous)),
        }
    };

    let parsed: Result<Vec<_>, String> = indexes.str().split(',').map(interval).collect();
    parsed.map_err(|why| indexes.invalid(format!("error parsing {name}: {why}"))).unwrap_or_default()
}

fn failure_policy(spec: &Cursor<'_>) {
    let containers =
        ["containers", "initContainers"].iter().flat_map(|l| meta::list_at(spec.value, &["template", "spec", l]));
    let names: HashSet<&str> = containers.map(|container| text(container, "name")).collect();
    for rule in spec.each("podFailurePolicy.rules") {
        if rule.text("action") == "FailIndex" && !spec.has("backoffLimitPerIndex") {
            rule.at("action").invalid("requires the backoffLimitPerIndex to be set");
        }
        if let Some(name) = rule.get("onExitCodes.containerName").filter(|name| !names.contains(name.str())) {
            name.invalid("must be one of the container or initContainer names in the pod template");
        }
    }
}

fn failure_rule(rule: &Cursor<'_>) {
    let why = match (rule.has("onExitCodes"), rule.has("onPodConditions")) {
        (true, true) => "specifying both OnExitCodes and OnPodConditions is not supported",
        (false, false) => "specifying one of OnExitCodes and OnPodConditions is required",
        _ => return,
    };
    rule.report(|path| xebec_api::field::Error { bad_value: None, ..xebec_api::field::Error::invalid(path, "", why) });
}

fn exit_codes(requirement: &Cursor<'_>) {
    let values = requirement.at("values");
    if requirement.list("values").is_empty() {
        values.invalid("at least one value is required");
    }
    for code in values.items().filter(|code| code.int() == 0 && requirement.text("operator") == "In") {
        code.invalid("must not be 0 for the In operator");
    }
    if !values.items().map(|code| code.int()).is_sorted() {
        values.invalid("must be ordered");
    }
}

fn job_update(job: &Cursor<'_>) {
    let spec = job.at("spec");
    if !is_indexed(spec.value) {
        job.immutable("spec.completions", "spec.completions");
    } else if job.changed("spec.completions")
        && spec.has("completions")
        && spec.value["completions"] != spec.value["parallelism"]
    {
        spec.at("completions").invalid("can only be modified in tandem with spec.parallelism");
    }

    if job.changed("spec.template") {
        template_update(job);
    }
}

/// A suspended Job may be placed elsewhere (KEP-2926), and be given other resources (KEP-5440).
fn template_update(job: &Cursor<'_>) {
    let is_suspended = lookup(job.old, "spec.suspend") == true;
    let has_started = !lookup(job.old, "status.startTime").is_null();
    let has_stopped =
        list(job.old, "status.conditions").iter().any(|one| one["type"] == "Suspended" && one["status"] == "True");
    let is_idle =
        is_suspended && (has_stopped || !has_started) && lookup(job.old, "status.active").as_i64().unwrap_or(0) == 0;

    let may_move = if job.has_feature("MutableSchedulingDirectivesForSuspendedJobs") {
        is_idle
    } else {
        is_suspended && !has_started
    };
    let may_resize = is_idle && job.has_feature("MutablePodResourcesForSuspendedJobs");

    let fixed = |job: &Value| {
        let mut template = job["spec"]["template"].clone();
        if may_move {
            let placement =
                ["spec.affinity.nodeAffinity", "spec.nodeSelector", "spec.tolerations", "spec.schedulingGates"];
            for path in placement.into_iter().chain(["metadata.labels", "metadata.annotations"]) {
                meta::set(&mut template, &path.split('.').collect::<Vec<_>>(), Value::Null);
            }
        }
        if may_resize {
            for name in ["containers", "initContainers"] {
                let containers = meta::get_mut(&mut template, &["spec", name]).and_then(Value::as_array_mut);
                for container in containers.into_iter().flatten() {
                    meta::remove(container, &["resources"]);
                }
            }
        }
        template
    };

    let (new, old) = (fixed(job.value), fixed(job.old));
    if may_resize && new["spec"] != old["spec"] {
        job.at("spec.template.spec").invalid("field is immutable");
    } else if new != old {
        job.at("spec.template").invalid("field is immutable");
    }
}

fn cron_job(spec: &Cursor<'_>) {
    let job = spec.at("jobTemplate.spec");
    if let Some(selector) = job.get("selector") {
        selector.invalid("`selector` will be auto-generated");
    }
    if job.is_true("manualSelector") {
        job.at("manualSelector").unsupported(&["nil", "false"]);
    }
}

fn schedule(schedule: &Cursor<'_>) {
    if schedule.str().contains("TZ") {
        schedule.invalid("cannot use TZ or CRON_TZ in schedule, use timeZone field instead");
    } else if let Err(why) = schedule.str().parse::<Schedule>() {
        schedule.invalid(why.to_string());
    }
}

fn time_zone(zone: &Cursor<'_>) {
    match zone.str() {
        "" => zone.invalid("timeZone must be nil or non-empty string"),
        name if name.eq_ignore_ascii_case("local") => {
            zone.invalid("timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones");
        }
        name => {
            if let Err(why) = cron::zone(Some(name)) {
                zone.invalid(why.to_string());
            }
        }
    }
}
