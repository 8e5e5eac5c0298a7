//! CronJobs: a Job for every time that their schedule names (upstream `pkg/controller/cronjob`).
//!
//! What was started is read off the Jobs: each has a name and an annotation of the time that it is for. A Job's creation and
//! the time in the status therefore need not be one write, and a new leader goes on where the last one stopped.
//!
//! A reconcile records finished Jobs in the status, deletes Jobs beyond the history limits, starts the Job that is due,
//! writes the status, and requeues for the next scheduled time.
//!
//! - A finished Job is recorded before it is deleted, or its result would be lost.
//! - A status write or a deletion that was rejected goes last in the retry, so that it does not stop the schedule.
//! - Only the latest missed time gets a Job, subject to `startingDeadlineSeconds` and `concurrencyPolicy`.
//! - A Job's name holds its scheduled minute, so that a retry cannot start a second Job for the same time.

use std::{sync::Arc, time::Duration};

use jiff::{Timestamp, tz::TimeZone};
use k8s_openapi::{
    api::{
        batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job},
        core::v1::ObjectReference,
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use xebec_api::cron::{self, Schedule};
use xebec_api::typed::enums::JobConditionType;

use crate::{Failure, action::Action, job, meta};

/// The time that a Job was started for.
const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// Missed schedules after which a warning Event is recorded.
const MISSED_MAX: usize = 100;

/// What is seen of one CronJob.
#[derive(Debug)]
pub struct Observed {
    /// The CronJob to reconcile, as cached.
    pub cron_job: Arc<CronJob>,
    /// The Jobs that it controls.
    pub jobs: Vec<Arc<Job>>,
    /// Why the last attempt failed.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// Clears away old Jobs, starts what is due, and sleeps until the next time.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let cron_job = &*observed.cron_job;
    let Some(spec) = &cron_job.spec else { return Vec::new() };
    let mut actions = Vec::new();
    let mut status = status(observed, &mut actions);

    // A finished Job is recorded first, since the history limit may delete it. The status's watch event brings the key back.
    // If that write was rejected, it goes last, so that it does not stop the schedule.
    let failure = observed.failure.as_ref().map(|failure| failure.reason);
    let last_success = cron_job.status.as_ref().and_then(|status| status.last_successful_time.as_ref());
    let has_news = !actions.is_empty() || status.last_successful_time.as_ref() != last_success;
    if has_news && failure != Some("FailedUpdate") {
        actions.insert(0, Action::update_status(&CronJob { status: Some(status), ..cron_job.clone() }));
        return actions;
    }
    let mut status_events = std::mem::take(&mut actions);

    // Old Jobs go first, since they may use up a quota; but last if that was rejected, for the same reason.
    // After the status, they go only once it has recorded them.
    let mut deletions = surplus(observed, spec);
    if !has_news && !matches!(failure, Some("FailedDelete" | "FailedUpdate")) {
        actions.append(&mut deletions);
    }

    if !meta::is_deleting(cron_job) && spec.suspend != Some(true) {
        match plan(spec) {
            Ok((schedule, zone)) => {
                start(observed, spec, &schedule, &zone, &mut status, &mut actions);
                actions.extend(wait_for_next(observed, spec, &schedule, &zone));
            }
            Err((reason, message)) => actions.push(Action::warning(cron_job, reason, message)),
        }
    }
    if cron_job.status.clone().unwrap_or_default() != status {
        let mut copy = cron_job.clone();
        copy.status = Some(status);
        // After the Job, which then is not started again, and before the sleep.
        let at = actions.iter().position(|action| matches!(action, Action::Wake { .. })).unwrap_or(actions.len());
        status_events.insert(0, Action::update_status(&copy));
        actions.splice(at..at, status_events);
    }
    actions.extend(deletions);
    actions
}

/// Sleeps until the next scheduled time, or reports that there is none, as for 31 February.
fn wait_for_next(observed: &Observed, spec: &CronJobSpec, schedule: &Schedule, zone: &TimeZone) -> Option<Action> {
    let Some(next) = schedule.next(observed.now, zone) else {
        let message = format!("invalid schedule: {} : it is never due", spec.schedule);
        return Some(Action::warning(&*observed.cron_job, "InvalidSchedule", message));
    };
    meta::until(observed.now, next).map(|after| Action::Wake { after })
}

/// The time until the first run of an edited schedule; `None` if it is unchanged or has none. A reconcile before then
/// would start a Job for a time that passed under the old schedule.
#[must_use]
pub fn delay_after_edit(old: &CronJob, new: &CronJob, now: Timestamp) -> Option<Duration> {
    let old = old.spec.as_ref()?;
    let new = new.spec.as_ref()?;
    if old.schedule == new.schedule && old.time_zone == new.time_zone {
        return None;
    }

    let (schedule, zone) = plan(new).ok()?;
    meta::until(now, schedule.next(now, &zone)?)
}

fn plan(spec: &CronJobSpec) -> Result<(Schedule, TimeZone), (&'static str, String)> {
    // New CronJobs may not name a zone in their schedule, but stored ones do.
    let prefixed = ["CRON_TZ=", "TZ="].iter().find_map(|prefix| spec.schedule.strip_prefix(prefix)?.split_once(' '));
    let (name, fields) = match prefixed {
        Some((name, fields)) => (Some(name), fields.trim()),
        None => (spec.time_zone.as_deref(), spec.schedule.as_str()),
    };

    let zone = cron::zone(name)
        .map_err(|why| ("UnknownTimeZone", format!("invalid timeZone: {:?}: {why}", name.unwrap_or_default())))?;
    let schedule = fields
        .parse()
        .map_err(|why| ("UnparseableSchedule", format!("unparseable schedule: {:?} : {why}", spec.schedule)))?;
    Ok((schedule, zone))
}

fn scheduled(job: &Job) -> Option<Timestamp> {
    meta::annotation(job, SCHEDULED)?.parse().ok()
}

/// The unfinished Jobs that the schedule started. One from `kubectl create job --from` has the same owner, but does not
/// count for the concurrency policy.
fn active_jobs(observed: &Observed) -> impl Iterator<Item = &Arc<Job>> {
    let is_listed = |job: &Job| {
        let mut active = observed.cron_job.status.iter().flat_map(|status| status.active.iter().flatten());
        active.any(|reference| reference.uid == job.metadata.uid)
    };
    // A replaced Job may be held by a finalizer.
    let is_started = |job: &Job| scheduled(job).is_some() && !meta::is_deleting(job);
    observed.jobs.iter().filter(move |job| job::ended(job).is_none() && (is_started(job) || is_listed(job)))
}

/// Which Jobs run, when the last one was due, and when one succeeded last.
fn status(observed: &Observed, actions: &mut Vec<Action>) -> CronJobStatus {
    let before = observed.cron_job.status.clone().unwrap_or_default();
    let running = active_jobs(observed);
    let known = |job: &Job| before.active.iter().flatten().find(|known| known.uid == job.metadata.uid).cloned();
    let active: Vec<ObjectReference> = running.map(|job| known(job).unwrap_or_else(|| reference(job))).collect();

    for known in before.active.iter().flatten() {
        match observed.jobs.iter().find(|job| known.uid.as_deref() == Some(meta::uid(&***job))) {
            None => {
                let message = format!("Active job went missing: {}", known.name.as_deref().unwrap_or_default());
                actions.push(Action::normal(&*observed.cron_job, "MissingJob", message));
            }
            Some(job) => actions.extend(job::ended(job).map(|end| {
                let message = format!("Saw completed job: {}, condition: {}", meta::name(&**job), end.type_);
                Action::normal(&*observed.cron_job, "SawCompletedJob", message)
            })),
        }
    }

    let ends = observed.jobs.iter().filter_map(|job| job.status.as_ref()?.completion_time.clone());
    CronJobStatus {
        active: Some(active).filter(|active| !active.is_empty()),
        last_schedule_time: before
            .last_schedule_time
            .into_iter()
            .chain(observed.jobs.iter().filter_map(|job| scheduled(job)).map(Time))
            .max(),
        last_successful_time: before.last_successful_time.into_iter().chain(ends).max(),
    }
}

fn reference(job: &Job) -> ObjectReference {
    ObjectReference {
        api_version: Some("batch/v1".to_owned()),
        kind: Some("Job".to_owned()),
        name: job.metadata.name.clone(),
        namespace: job.metadata.namespace.clone(),
        uid: job.metadata.uid.clone(),
        resource_version: job.metadata.resource_version.clone(),
        field_path: None,
    }
}

/// Deletes the oldest ended Jobs beyond the histories' limits.
fn surplus(observed: &Observed, spec: &CronJobSpec) -> Vec<Action> {
    let started = |job: &Job| {
        job.status.as_ref().and_then(|status| status.start_time.as_ref()).map_or(Timestamp::MAX, |time| time.0)
    };

    let mut actions = Vec::new();
    let limits = [
        (JobConditionType::Complete, spec.successful_jobs_history_limit),
        (JobConditionType::Failed, spec.failed_jobs_history_limit),
    ];
    for (kind, limit) in limits {
        let Some(limit) = limit else { continue };
        let mut jobs: Vec<&Job> = observed.jobs.iter().map(|job| &**job).collect();
        jobs.retain(|job| job::ended(job).is_some_and(|end| kind.is(&end.type_)));
        jobs.sort_by_cached_key(|job| (started(job), job.metadata.name.clone()));

        jobs.truncate(jobs.len().saturating_sub(usize::try_from(limit).unwrap_or(0)));
        actions.extend(jobs.into_iter().filter(|job| !meta::is_deleting(*job)).flat_map(|job| delete(observed, job)));
    }
    actions
}

fn delete(observed: &Observed, job: &Job) -> [Action; 2] {
    let message = format!("Deleted job {}", meta::name(job));
    [Action::delete(job), Action::normal(&*observed.cron_job, "SuccessfulDelete", message)]
}

/// Starts the last Job that is due. Earlier ones that were missed are not made up for.
fn start(
    observed: &Observed,
    spec: &CronJobSpec,
    schedule: &Schedule,
    zone: &TimeZone,
    status: &mut CronJobStatus,
    actions: &mut Vec<Action>,
) {
    let cron_job = &*observed.cron_job;
    let now = observed.now;
    let since = status.last_schedule_time.as_ref().map_or_else(|| meta::created(cron_job), |time| time.0);
    let Some(due) = schedule.latest(since, now, zone) else { return };

    let deadline = spec.starting_deadline_seconds.map(|seconds| meta::after_seconds(due, seconds));
    if deadline.is_some_and(|deadline| deadline < now) {
        let message = format!("Missed scheduled time to start a job: {}", due.strftime("%a, %d %b %Y %H:%M:%S +0000"));
        actions.push(Action::warning(cron_job, "MissSchedule", message));
        return;
    }

    let passed = std::iter::successors(schedule.next(since, zone), |time| schedule.next(*time, zone));
    if deadline.is_none() && passed.take_while(|time| *time <= now).take(MISSED_MAX + 1).count() > MISSED_MAX {
        let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        actions.push(Action::warning(cron_job, "TooManyMissedTimes", message.to_owned()));
    }

    // The Job exists, but has lost the annotation with its time. Its creation would fail until the next one is due.
    let job = make(cron_job, spec, due, zone);
    if let Some(started) = observed.jobs.iter().find(|other| other.metadata.name == job.metadata.name) {
        let is_listed = status.active.iter().flatten().any(|listed| listed.uid == started.metadata.uid);
        if !is_listed && job::ended(started).is_none() {
            status.active.get_or_insert_default().push(reference(started));
        }
        status.last_schedule_time = Some(Time(due));
        return;
    }

    let running = || active_jobs(observed).filter(|job| !meta::is_deleting(&***job));
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if active_jobs(observed).next().is_some() => {
            let message =
                "Not starting job because prior execution is running and concurrency policy is Forbid".to_owned();
            actions.push(Action::normal(cron_job, "JobAlreadyActive", message));
            return;
        }
        Some("Replace") => {
            actions.extend(running().flat_map(|job| delete(observed, job)));
            status.active = None;
        }
        _ => {}
    }

    actions.push(Action::create(&job));
    status.last_schedule_time = Some(Time(due));
}

/// The Job for a scheduled time. Its name holds the minute, so no time gets two Jobs.
fn make(cron_job: &CronJob, spec: &CronJobSpec, due: Timestamp, zone: &TimeZone) -> Job {
    let template = spec.job_template.metadata.clone().unwrap_or_default();
    let mut annotations = template.annotations.unwrap_or_default();
    let local = due.to_zoned(zone.clone());
    // As Go prints RFC 3339: `Z` for UTC, otherwise the offset.
    let text =
        if local.offset().is_zero() { due.to_string() } else { local.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string() };
    annotations.insert(SCHEDULED.to_owned(), text);

    Job {
        metadata: ObjectMeta {
            name: Some(format!("{}-{}", meta::name(cron_job), due.as_second() / 60)),
            namespace: cron_job.metadata.namespace.clone(),
            labels: template.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![meta::controller_reference(cron_job)]),
            ..ObjectMeta::default()
        },
        spec: spec.job_template.spec.clone(),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{parse, printed, written};
    use serde_json::{Value, json};

    /// A CronJob of 00:00 with Jobs for these minutes, of which some have ended; what is done at a time.
    fn check(spec: Value, jobs: &[(i64, &str)], now: &str, expected: &[&str]) {
        let mut body = json!({
            "metadata": { "name": "c", "namespace": "a", "uid": "c", "creationTimestamp": "2026-01-01T00:00:00Z" },
            "spec": { "schedule": "*/5 * * * *", "jobTemplate": { "spec": { "template": {} } } },
        });
        for (key, value) in spec.as_object().unwrap() {
            body["spec"][key] = value.clone();
        }
        let job = |(minute, end): &(i64, &str)| {
            let time = format!("2026-01-01T00:{minute:02}:00Z");
            let conditions: Vec<Value> = Some(end)
                .filter(|end| !end.is_empty())
                .map(|end| json!({ "type": end, "status": "True" }))
                .into_iter()
                .collect();
            let job = json!({ "metadata": { "name": format!("c-{minute}"), "namespace": "a", "uid": minute.to_string(),
                "annotations": { SCHEDULED: time } }, "status": { "startTime": time, "conditions": conditions } });
            Arc::new(serde_json::from_value(job).unwrap())
        };
        let observed = Observed {
            cron_job: Arc::new(serde_json::from_value(body).unwrap()),
            jobs: jobs.iter().map(job).collect(),
            now: now.parse().unwrap(),
            failure: None,
        };
        let shown: Vec<String> = reconcile(&observed)
            .iter()
            .filter(|action| !matches!(action, Action::Event { warning: false, .. }))
            .map(|action| action.to_string().split(". Set").next().unwrap_or_default().to_owned())
            .collect();
        assert_eq!(shown, expected, "{spec} {jobs:?} {now}");
    }

    const STATUS: &str = "update cronjobs.batch a/c status";

    #[test]
    fn jobs_start_when_they_are_due_and_once() {
        check(json!({}), &[], "2026-01-01T00:04:00Z", &["wake after 60s"]);
        let first = ["create jobs.batch a/c-29453765", STATUS, "wake after 299s"];
        check(json!({}), &[], "2026-01-01T00:05:01Z", &first);
        check(json!({}), &[(5, "")], "2026-01-01T00:05:01Z", &[STATUS, "wake after 299s"]);
        check(json!({ "suspend": true }), &[], "2026-01-01T00:05:01Z", &[]);
        check(
            json!({ "timeZone": "Europe/Berlin", "schedule": "5 1 * * *" }),
            &[],
            "2026-01-01T00:05:00Z",
            &["create jobs.batch a/c-29453765", STATUS, "wake after 86400s"],
        );
    }

    #[test]
    fn policies_say_what_happens_to_a_running_job() {
        let late = "2026-01-01T00:10:00Z";
        let check = |policy: &str, expected: &[&str]| {
            check(json!({ "concurrencyPolicy": policy }), &[(5, "")], late, expected);
        };
        check("Allow", &["create jobs.batch a/c-29453770", STATUS, "wake after 300s"]);
        check("Forbid", &[STATUS, "wake after 300s"]);
        check("Replace", &["delete jobs.batch a/c-5", "create jobs.batch a/c-29453770", STATUS, "wake after 300s"]);
    }

    #[test]
    fn missed_times_are_not_made_up_for() {
        check(
            json!({ "startingDeadlineSeconds": 30 }),
            &[],
            "2026-01-01T00:06:00Z",
            &[
                "event MissSchedule: Missed scheduled time to start a job: Thu, 01 Jan 2026 00:05:00 +0000",
                "wake after 240s",
            ],
        );
        check(
            json!({}),
            &[],
            "2026-01-02T00:00:00Z",
            &[
                "event TooManyMissedTimes: too many missed start times",
                "create jobs.batch a/c-29455200",
                STATUS,
                "wake after 300s",
            ],
        );
    }

    #[test]
    fn a_schedule_that_is_never_due_is_reported() {
        let warning = "event InvalidSchedule: invalid schedule: 59 23 31 2 * : it is never due";
        check(json!({ "schedule": "59 23 31 2 *" }), &[], "2026-01-01T00:04:00Z", &[warning]);
        check(json!({ "schedule": "59 23 31 2 *", "suspend": true }), &[], "2026-01-01T00:04:00Z", &[]);
    }

    #[test]
    fn a_due_job_that_exists_without_its_annotation_is_recorded() {
        let actions = reconcile(&Observed {
            cron_job: parse(json!({ "metadata": { "name": "c" }, "spec": { "schedule": "@hourly" } })),
            jobs: vec![parse(json!({ "metadata": { "name": "c-60", "uid": "j" } }))],
            now: meta::after_seconds(Timestamp::UNIX_EPOCH, 3600),
            failure: None,
        });

        let status = &written(&actions)["status"];
        assert_eq!(status["active"][0]["uid"], "j");
        assert_eq!(status["lastScheduleTime"], "1970-01-01T01:00:00Z");
    }

    #[test]
    fn histories_keep_the_newest() {
        let spec = json!({ "successfulJobsHistoryLimit": 1, "failedJobsHistoryLimit": 0 });
        check(
            spec,
            &[(5, "Complete"), (10, "Failed"), (15, "Complete")],
            "2026-01-01T00:16:00Z",
            &["delete jobs.batch a/c-5", "delete jobs.batch a/c-10", STATUS, "wake after 240s"],
        );
    }

    #[test]
    fn a_manual_job_is_not_replaced_and_forbids_nothing() {
        for policy in ["Forbid", "Replace"] {
            let cron_job = json!({
                "metadata": { "name": "c", "namespace": "a", "uid": "c", "creationTimestamp": "2026-01-01T00:00:00Z" },
                "spec": { "schedule": "*/5 * * * *", "concurrencyPolicy": policy, "jobTemplate": {} },
            });
            let manual = json!({ "metadata": { "name": "manual", "namespace": "a", "uid": "manual" } });
            let actions = reconcile(&Observed {
                cron_job: Arc::new(serde_json::from_value(cron_job).unwrap()),
                jobs: vec![Arc::new(serde_json::from_value(manual).unwrap())],
                now: "2026-01-01T00:05:00Z".parse().unwrap(),
                failure: None,
            });
            let shown: Vec<String> = actions.iter().map(ToString::to_string).collect();
            assert_eq!(shown, ["create jobs.batch a/c-29453765", STATUS, "wake after 300s"]);
        }
    }

    #[test]
    fn a_stored_schedule_may_name_its_zone() {
        for schedule in ["CRON_TZ=Asia/Tokyo 0 0 * * *", "TZ=Asia/Tokyo @daily"] {
            let (schedule, zone) =
                plan(&CronJobSpec { schedule: schedule.to_owned(), ..CronJobSpec::default() }).unwrap();
            assert_eq!(schedule.next(Timestamp::UNIX_EPOCH, &zone).unwrap().to_string(), "1970-01-01T15:00:00Z");
        }
    }

    #[test]
    fn an_edited_schedule_waits_for_its_next_time() {
        let cron_job = |schedule: &str| parse::<CronJob>(json!({ "spec": { "schedule": schedule } }));
        for (schedule, seconds) in [("@daily", None), ("@hourly", Some(3600)), ("never", None)] {
            let delay = delay_after_edit(&cron_job("@daily"), &cron_job(schedule), Timestamp::UNIX_EPOCH);
            assert_eq!(delay, seconds.map(Duration::from_secs), "{schedule}");
        }
    }

    #[test]
    fn a_success_is_recorded_before_its_job_is_deleted_and_a_replaced_job_is_not_active() {
        let time = "1970-01-01T00:00:00Z";
        let complete = json!({ "completionTime": time, "conditions": [{ "type": "Complete", "status": "True" }] });
        let replaced = json!({ "deletionTimestamp": time, "annotations": { SCHEDULED: time } });
        for (job, status) in [
            (json!({ "status": complete }), json!({ "lastSuccessfulTime": time })),
            (json!({ "metadata": replaced }), json!({ "lastScheduleTime": time })),
        ] {
            let cron_job = parse(json!({ "spec": { "suspend": true, "successfulJobsHistoryLimit": 0 } }));
            let actions =
                reconcile(&Observed { cron_job, jobs: vec![parse(job)], now: Timestamp::UNIX_EPOCH, failure: None });
            assert_eq!(actions.len(), 1);
            assert_eq!(written(&actions)["status"], status);
        }
    }

    #[test]
    fn a_rejected_status_does_not_stop_the_schedule() {
        let complete = json!({ "type": "Complete", "status": "True" });
        let status = json!({ "completionTime": "1970-01-01T00:00:00Z", "conditions": [complete] });
        let observed = Observed {
            cron_job: parse(json!({ "spec": { "schedule": "@hourly", "successfulJobsHistoryLimit": 0 } })),
            jobs: vec![parse(json!({ "status": status }))],
            now: meta::after_seconds(Timestamp::UNIX_EPOCH, 3600),
            failure: Some(Failure { reason: "FailedUpdate", message: String::new() }),
        };

        let actions = printed(&reconcile(&observed));
        let verbs: Vec<&str> = actions.iter().filter_map(|action| action.split(' ').next()).collect();
        assert_eq!(verbs, ["create", "update", "wake", "delete", "event"]);
    }

    #[test]
    fn neither_a_rejected_deletion_nor_a_rejected_creation_blocks_the_other() {
        let mut observed = Observed {
            cron_job: parse(json!({ "spec": { "schedule": "@hourly", "failedJobsHistoryLimit": 0 } })),
            jobs: vec![parse(json!({ "status": { "conditions": [{ "type": "Failed", "status": "True" }] } }))],
            now: meta::after_seconds(Timestamp::UNIX_EPOCH, 3600),
            failure: None,
        };

        for (reason, expected) in
            [("FailedCreate", "delete event create update wake"), ("FailedDelete", "create update wake delete event")]
        {
            observed.failure = Some(Failure { reason, message: String::new() });
            let actions = printed(&reconcile(&observed));
            let verbs: Vec<&str> = actions.iter().filter_map(|action| action.split(' ').next()).collect();
            assert_eq!(verbs.join(" "), expected);
        }
    }
}
