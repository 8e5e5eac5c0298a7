//! The steps that make admission refuse some of a scenario's objects.

use std::time::Duration;

use xebec_apiserver_core::request::Propagation;
use xebec_store_rng::SeededRng;

use super::{Family, SETUP_STEPS, Scenario, Step, Target};
use crate::api::{Refusal, RefusedWrites};

const REFUSED_OBJECTS_MAX: u64 = 3;
/// A webhook's default timeout.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// In a comparison, where all scenarios share the stock controllers' workers.
const SHORT_WEBHOOK_TIMEOUT: Duration = Duration::from_millis(200);

/// The kinds that a family's control loops write. Pods stand more than once, since one reconcile writes several.
fn kinds(family: Family) -> &'static [&'static str] {
    match family {
        Family::Deployment => &["Pod", "Pod", "Pod", "ReplicaSet", "Deployment", "PodDisruptionBudget", "Node"],
        Family::ReplicaSet => &["Pod", "Pod", "Pod", "ReplicaSet", "Node"],
        Family::StatefulSet => &["Pod", "Pod", "Pod", "PersistentVolumeClaim", "ControllerRevision", "StatefulSet"],
        Family::DaemonSet => &["Pod", "Pod", "Pod", "ControllerRevision", "DaemonSet", "Node"],
        Family::Job => &["Pod", "Pod", "Pod", "Pod", "Job"],
        Family::CronJob => &["Job", "Job", "Pod", "CronJob"],
        Family::Autoscaler => &["Pod", "HorizontalPodAutoscaler"],
        Family::Quota => &["Pod", "ResourceQuota"],
        Family::Volumes => &["PersistentVolume", "PersistentVolumeClaim", "Pod"],
        Family::Services => &["Endpoints", "EndpointSlice", "Pod"],
        Family::Garbage => &["ConfigMap", "ServiceAccount", "Pod"],
        Family::Scheduling => &["Pod"],
        Family::Devices => &["ResourceClaim", "Pod"],
    }
}

/// Which writes of a kind a comparison refuses, if any. A known difference: after each of the others, upstream's controller
/// skips writes that do not depend on it.
fn compared_writes(family: Family, kind: &str) -> Option<RefusedWrites> {
    match (family, kind) {
        (_, "Deployment" | "CronJob" | "ControllerRevision" | "EndpointSlice") | (Family::Deployment, "ReplicaSet") => {
            None
        }
        (Family::Deployment | Family::StatefulSet | Family::DaemonSet | Family::Job | Family::CronJob, "Pod") => {
            Some(RefusedWrites::Updates)
        }
        // A claim that cannot go away prevents its pod's creation.
        (Family::StatefulSet, "PersistentVolumeClaim") => None,
        // Upstream does not retry the deletion, and a retry would see an edited schedule early.
        (Family::CronJob, "Job") => Some(RefusedWrites::Updates),
        // Upstream adds and removes the reservations of a pod that it cannot bind without end, so its state is never final.
        (Family::Devices, "Pod") => Some(RefusedWrites::Deletions),
        // Upstream retries a refused preemption without a pause, while pods of a lower priority take the preemptor's room.
        (Family::Scheduling, _) => Some(RefusedWrites::Binding),
        _ => Some(RefusedWrites::UpdatesAndDeletions),
    }
}

/// Inserts the refusals early, so that most operations meet them. The other steps stay as they are without refusals.
pub fn insert(scenario: &Scenario, steps: &mut Vec<Step>) {
    let mut rng = SeededRng::new(!scenario.seed);
    let timeout = if scenario.has_ties { WEBHOOK_TIMEOUT } else { SHORT_WEBHOOK_TIMEOUT };

    let family = Family::of(scenario.seed);
    let writes_of = |kind| if scenario.has_ties { Some(RefusedWrites::All) } else { compared_writes(family, kind) };
    let choices: Vec<_> = kinds(family).iter().filter_map(|kind| Some((*kind, writes_of(kind)?))).collect();

    for _ in 0..rng.within(1, REFUSED_OBJECTS_MAX) {
        let (kind, writes) = *rng.pick(&choices);
        let target = Target::Nth(kind, rng.below(60));
        let refusal = Refusal { webhook_timeout: rng.one_in(4).then_some(timeout), writes };
        let position = SETUP_STEPS + 1 + rng.below((steps.len() - SETUP_STEPS) / 2);
        steps.insert(position, Step::Refuse(target, refusal));
    }

    if !scenario.has_ties {
        let has_work_queue = steps.iter().any(creates_work_queue);
        steps.retain(|step| is_comparable(step) && !(has_work_queue && suspends(step)));

        // A known difference: upstream takes a second foreground deletion below a refused dependent for a cycle.
        let mut foreground_deletions = 0;
        steps.retain(|step| {
            let is_foreground = matches!(step, Step::FirstForegroundDelete(_));
            foreground_deletions += usize::from(is_foreground);
            !is_foreground || foreground_deletions == 1
        });

        // Known differences: for a claim that stays terminating, upstream binds a volume, or tries its pod once more.
        let is_claim = |target: &Target| matches!(target.kind(), "PersistentVolumeClaim" | "ResourceClaim");
        if steps.iter().any(|step| matches!(step, Step::Refuse(target, _) if is_claim(target))) {
            steps.retain(|step| !matches!(step, Step::Delete(target, _) if is_claim(target)));
        }
    }
}

/// A known difference: upstream does not complete a suspended work queue while one of its pods is refused.
fn creates_work_queue(step: &Step) -> bool {
    matches!(step, Step::Create(object) if object["kind"] == "Job" && object["spec"]["completions"].is_null())
}

fn suspends(step: &Step) -> bool {
    matches!(step, Step::Patch(_, _, patch) if patch["spec"]["suspend"] == true)
}

/// Known differences: one refused object ends upstream's deletion of a collection; a refused pod that is deleted with its Job counts
/// as failed; and upstream adds and removes the reservation of a pod's first claim for as long as its second is refused.
fn is_comparable(step: &Step) -> bool {
    match step {
        Step::Delete(target, Propagation::Foreground) if matches!(target.kind(), "Job" | "CronJob") => false,
        Step::Delete(target, _) => target.kind() != "Namespace",
        Step::Create(object) => object["spec"]["resourceClaims"].get(1).is_none(),
        _ => true,
    }
}
