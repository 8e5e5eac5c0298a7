//! Upstream's stable metrics of Jobs, CronJobs and evictions from nodes.
//!
//! What has happened is counted when the leader's cache shows it, so a write that fails or is repeated counts nothing.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{batch::v1::Job, core::v1::Node};
use tokio::time::Instant;
use xebec_client::ObjectKey;
use xebec_controllers_core::{Action, meta, node};
use xebec_metrics::{Counter, Histogram};

use crate::context::Context;

/// The beginnings of the metrics' names.
pub(crate) const PREFIXES: [&str; 3] = ["cronjob_controller_", "job_controller_", "node_collector_"];
pub(crate) const JOB_CONTROLLER: &str = "job-controller";

const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// A Job that is older when the cache first shows it comes from a list, and an earlier leader has counted it.
const NEW_JOB_AGE_MAX: SignedDuration = SignedDuration::from_secs(30);
/// Anyone who may write a Job's status chooses its reason, so others share one series.
const REASONS: [&str; 7] = [
    "BackoffLimitExceeded",
    "CompletionsReached",
    "DeadlineExceeded",
    "FailedIndexes",
    "MaxFailedIndexesExceeded",
    "PodFailurePolicy",
    "SuccessPolicy",
];

static SYNCS: Counter = Counter::new("job_controller_job_syncs_total", "Reconciles of Jobs");
static SYNC_DURATION: Histogram = Histogram::new(
    "job_controller_job_sync_duration_seconds",
    "Durations of reconciles of Jobs",
    &[0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192, 16.384, 32.768, 65.536],
);
static JOBS_FINISHED: Counter = Counter::new("job_controller_jobs_finished_total", "Jobs that completed or failed");
static PODS_FINISHED: Counter =
    Counter::new("job_controller_job_pods_finished_total", "Pods that a Job's status has counted as ended");
static CREATION_SKEW: Histogram = Histogram::new(
    "cronjob_controller_job_creation_skew_duration_seconds",
    "Time from a CronJob's scheduled time to the creation of its Job",
    &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0],
);
static EVICTIONS: Counter =
    Counter::new("node_collector_evictions_total", "Unhealthy nodes that got their NoExecute taint");

/// Bounds the work for a status that claims any number of ended pods.
const PODS_PER_CHANGE_MAX: i32 = 10_000;

/// One reconcile of a Job. It counts as failed unless it is told otherwise before it is dropped.
pub(crate) struct JobSync {
    started: Instant,
    completion_mode: &'static str,
    action: &'static str,
    result: &'static str,
}

impl JobSync {
    /// `None` for any other controller, and for a Job that is gone.
    pub(crate) fn begin(controller: &str, context: &Context, key: &ObjectKey) -> Option<Self> {
        if controller != JOB_CONTROLLER {
            return None;
        }
        let completion_mode = completion_mode(&*context.informers.jobs.get(key)?);
        Some(Self { started: Instant::now(), completion_mode, action: "reconciling", result: "error" })
    }

    pub(crate) fn decided(&mut self, actions: &[Action]) {
        self.action = if actions.iter().any(|action| matches!(action, Action::Create { .. })) {
            "pods_created"
        } else if actions.iter().any(|action| matches!(action, Action::Delete { .. })) {
            "pods_deleted"
        } else {
            "tracking"
        };
    }

    pub(crate) fn succeeded(&mut self) {
        self.result = "success";
    }
}

impl Drop for JobSync {
    fn drop(&mut self) {
        let labels = [("action", self.action), ("completion_mode", self.completion_mode), ("result", self.result)];
        SYNCS.inc(&labels);
        SYNC_DURATION.observe(&labels, self.started.elapsed().as_secs_f64());
    }
}

pub(crate) fn follow_jobs(context: &Arc<Context>) {
    let leading = context.metrics.leading.clone();
    context.informers.jobs.on_change(move |change| {
        if let (1, Some(old), Some(new)) = (leading.get(), &change.old, &change.new) {
            count_progress(old, new);
        }
    });
}

pub(crate) fn follow_scheduled_jobs(context: &Arc<Context>) {
    let leading = context.metrics.leading.clone();
    context.informers.jobs.on_change(move |change| {
        if let (1, None, Some(job)) = (leading.get(), &change.old, &change.new)
            && let Some(skew) = creation_skew(job, Timestamp::now())
        {
            CREATION_SKEW.observe(&[], skew.as_secs_f64());
        }
    });
}

pub(crate) fn follow_nodes(context: &Arc<Context>) {
    let leading = context.metrics.leading.clone();
    context.informers.nodes.on_change(move |change| {
        if let (1, Some(old), Some(new)) = (leading.get(), &change.old, &change.new)
            && !node::is_being_evicted(old)
            && node::is_being_evicted(new)
        {
            EVICTIONS.inc(&[("zone", &zone(new))]);
        }
    });
}

fn count_progress(old: &Job, new: &Job) {
    // Another controller runs it, or it is another Job of that name.
    let manager = new.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    if manager.is_some_and(|manager| manager != "kubernetes.io/job-controller") || meta::uid(old) != meta::uid(new) {
        return;
    }

    let mode = ("completion_mode", completion_mode(new));
    for ((result, before), (_, after)) in ended_pods(old).into_iter().zip(ended_pods(new)) {
        for _ in 0..after.saturating_sub(before).min(PODS_PER_CHANGE_MAX) {
            PODS_FINISHED.inc(&[mode, ("result", result)]);
        }
    }

    if let (None, Some((result, reason))) = (end(old), end(new)) {
        JOBS_FINISHED.inc(&[mode, ("reason", reason), ("result", result)]);
    }
}

fn completion_mode(job: &Job) -> &'static str {
    match job.spec.as_ref().and_then(|spec| spec.completion_mode.as_deref()) {
        Some("Indexed") => "Indexed",
        _ => "NonIndexed",
    }
}

fn ended_pods(job: &Job) -> [(&'static str, i32); 2] {
    let status = job.status.as_ref();
    [("succeeded", status.and_then(|status| status.succeeded)), ("failed", status.and_then(|status| status.failed))]
        .map(|(result, count)| (result, count.unwrap_or(0)))
}

/// The result and the reason of a Job that has finished.
fn end(job: &Job) -> Option<(&'static str, &'static str)> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().filter(|condition| condition.status == "True").find_map(|condition| {
        let result = match condition.type_.as_str() {
            "Complete" => "succeeded",
            "Failed" => "failed",
            _ => return None,
        };
        let reason = REASONS.into_iter().find(|known| condition.reason.as_deref() == Some(known));
        Some((result, reason.unwrap_or_default()))
    })
}

fn creation_skew(job: &Job, now: Timestamp) -> Option<SignedDuration> {
    let scheduled: Timestamp = meta::annotation(job, SCHEDULED)?.parse().ok()?;
    let created = job.metadata.creation_timestamp.as_ref()?.0;
    (now.duration_since(created) < NEW_JOB_AGE_MAX).then(|| created.duration_since(scheduled).max(SignedDuration::ZERO))
}

/// `REGION:ZONE`, or empty without either label.
fn zone(node: &Node) -> String {
    let labels = ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"];
    match labels.map(|key| meta::label(node, key).unwrap_or_default()) {
        ["", ""] => String::new(),
        [region, zone] => format!("{region}:{zone}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn indexed_job(status: Value) -> Job {
        from_value(json!({"metadata": {}, "spec": {"completionMode": "Indexed", "template": {}}, "status": status}))
            .unwrap()
    }

    #[test]
    fn a_jobs_end_and_its_pods_are_counted_once() {
        let failed = json!({"type": "Failed", "status": "True", "reason": "MaxFailedIndexesExceeded"});
        let running = indexed_job(json!({"failed": 1}));
        let ended = indexed_job(json!({"failed": 4, "conditions": [failed]}));

        count_progress(&running, &ended);
        count_progress(&ended, &ended);

        let text = xebec_metrics::encode_families(&PREFIXES);
        for line in [
            r#"job_pods_finished_total{completion_mode="Indexed",result="failed"} 3"#,
            r#"jobs_finished_total{completion_mode="Indexed",reason="MaxFailedIndexesExceeded",result="failed"} 1"#,
        ] {
            assert!(text.contains(&format!("job_controller_{line}\n")), "{text}");
        }
    }

    #[test]
    fn only_a_new_job_of_a_cron_job_has_a_skew() {
        let at = |time: &str| format!("2030-01-01T00:{time}Z");
        let metadata = json!({"creationTimestamp": at("00:07"), "annotations": {SCHEDULED: at("00:00")}});
        let job: Job = from_value(json!({"metadata": metadata})).unwrap();

        assert_eq!(creation_skew(&job, at("00:08").parse().unwrap()), Some(SignedDuration::from_secs(7)));
        assert_eq!(creation_skew(&job, at("05:00").parse().unwrap()), None);
        assert_eq!(creation_skew(&indexed_job(json!({})), Timestamp::UNIX_EPOCH), None);
    }
}
