//! Jobs and CronJobs.

use serde_json::{Value, json};

use super::{
    Builder, PodEvent, Step, Target,
    objects::{NEVER_SECONDS, object},
};

fn job_spec(builder: &mut Builder) -> Value {
    let restarts = builder.rng.one_in(5);
    let pod = builder.pod_spec(&json!({"restartPolicy": if restarts { "OnFailure" } else { "Never" }}));
    let mut spec = json!({
        "template": {"spec": pod},
        "parallelism": builder.rng.within(1, 4),
        "completions": builder.one_of(json!([null, 3, 4, 6])),
        "backoffLimit": builder.one_of(json!([0, 2, 4, 20])),
        "suspend": builder.rng.one_in(10),
        "ttlSecondsAfterFinished": builder.one_of(json!([null, null, 0, NEVER_SECONDS])),
        "podReplacementPolicy": builder.one_of(json!([null, "Failed"])),
    });
    let mut on_exit_code = json!(["FailJob", "Ignore", "Count"]);

    if !spec["completions"].is_null() && builder.rng.percent(60) {
        spec["completionMode"] = json!("Indexed");
        spec["successPolicy"] = builder.one_of(json!([
            null, null, {"rules": [{"succeededCount": 2}]}, {"rules": [{"succeededIndexes": "0,2", "succeededCount": 1}]},
        ]));
        if !restarts && builder.rng.percent(50) {
            spec["backoffLimitPerIndex"] = builder.one_of(json!([0, 1]));
            spec["maxFailedIndexes"] = builder.one_of(json!([null, 1]));
            on_exit_code = json!(["FailIndex", "Ignore"]);
        }
    }

    if !restarts && builder.rng.percent(40) {
        spec["podFailurePolicy"] = json!({"rules": [
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]},
            {"action": builder.one_of(on_exit_code), "onExitCodes": {"operator": "In", "values": [42]}},
        ]});
    }
    spec
}

pub fn job(builder: &mut Builder) {
    /// Most Jobs have ended after this many operations, so the next one is created.
    const OPERATIONS_PER_JOB: usize = 7;

    let mut count = 0;
    builder.operations(|builder| {
        let name = format!("job{}", count / OPERATIONS_PER_JOB);
        if count % OPERATIONS_PER_JOB == 0 {
            let spec = job_spec(builder);
            builder.create(object("Job", &name, json!({"spec": spec})));
            builder.push(Step::Agents);
        }
        count += 1;

        let job = Target::named("Job", &name);
        match builder.rng.below(25) {
            0..=8 => builder.pod_event(PodEvent::Exits(0)),
            9 | 10 => builder.pod_event(PodEvent::Exits(1)),
            11 | 12 => builder.pod_event(PodEvent::Exits(42)),
            13..=16 => builder.disturb_pod(),
            17 | 18 => builder.edit(&job, "suspend", json!([true, false])),
            19 => builder.edit(&job, "parallelism", json!([0, 1, 2, 4])),
            20 => {
                let size = builder.rng.within(1, 6);
                builder.patch(&job, json!({"spec": {"parallelism": size, "completions": size}}));
            }
            21 => builder.edit(&job, "activeDeadlineSeconds", json!([1, NEVER_SECONDS])),
            22 => builder.delete(&job),
            23 => builder.pod_event(PodEvent::Restarts),
            _ => builder.disturb_node(),
        }
    });
}

/// Once a year. A later minute than the last run's is due at once, so no scenario waits for the clock.
fn schedule(minute: u32) -> String {
    format!("{minute} 0 2 1 *")
}

pub fn cron_job(builder: &mut Builder) {
    let policies = json!(["Allow", "Forbid", "Replace"]);
    let mut minute = 1;
    let job = json!({"backoffLimit": 0, "template": {"spec": builder.pod_spec(&json!({"restartPolicy": "Never"}))}});
    let spec = json!({
        "schedule": schedule(minute),
        "timeZone": builder.one_of(json!([null, "Etc/UTC", "Europe/London", "Asia/Tokyo"])),
        "concurrencyPolicy": builder.one_of(policies.clone()),
        "jobTemplate": {"metadata": {"labels": {"app": "cron"}, "annotations": {"note": "kept"}}, "spec": job},
    });
    builder.create(object("CronJob", "cron", json!({"spec": spec})));

    let target = Target::named("CronJob", "cron");
    builder.operations(|builder| match builder.rng.below(20) {
        0..=6 => {
            minute += 1;
            builder.patch(&target, json!({"spec": {"schedule": schedule(minute)}}));
            // An edit of the schedule alone wakes the controller only at the next time.
            builder.patch(&target, json!({"metadata": {"annotations": {"edit": minute.to_string()}}}));
        }
        7..=10 => builder.pod_event(PodEvent::Exits(0)),
        11 | 12 => builder.pod_event(PodEvent::Exits(1)),
        13 | 14 => builder.edit(&target, "suspend", json!([true, false, false])),
        15 => builder.edit(&target, "concurrencyPolicy", policies.clone()),
        16 => builder.edit(&target, "successfulJobsHistoryLimit", json!([0, 1, 2])),
        17 => builder.edit(&target, "failedJobsHistoryLimit", json!([0, 2])),
        18 => builder.edit(&target, "startingDeadlineSeconds", json!([null, 10, NEVER_SECONDS])),
        _ => builder.delete_any("Job"),
    });
    builder.delete(&target);
}
