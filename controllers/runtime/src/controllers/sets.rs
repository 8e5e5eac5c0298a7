//! DaemonSets, StatefulSets, Jobs and CronJobs.

use std::{collections::BTreeSet, sync::Arc};

use jiff::Timestamp;
use xebec_client::ObjectKey;
use xebec_controllers_core::{Action, Failure, cron_job, daemonset, job, meta, pod_changes, statefulset};

use super::{apps::wake_by_pods, gates, nodes::taints, synced};
use crate::{
    context::Context,
    engine::{Controller, Decide},
    informer::has_controller,
    informers::{Informers, owner_key},
    injected_bugs, workload_metrics,
};

/// The Kubernetes version from which a StatefulSet without `maxUnavailable` has a budget of one pod.
const DEFAULT_BUDGET_SINCE_MINOR: u32 = 37;

/// Runs one pod of each DaemonSet on every eligible node.
pub(crate) static DAEMON_SET: Controller = Controller {
    name: "daemonset-controller",
    synced: synced!(daemon_sets, pods, nodes, revisions),
    wake: |context, queue| {
        context.informers.daemon_sets.feed(queue);
        context.informers.revisions.feed_with(queue, |revision| owner_key(revision, "DaemonSet").into_iter().collect());
        wake_by_pods(
            context,
            queue,
            pod_changes::affects_daemon_set,
            |informers| &informers.daemon_sets,
            |set| Some(set.spec.as_ref()?.selector.clone()),
        );

        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        context.informers.nodes.on_change(move |change| {
            let (true, Some(informers)) = (queue.is_open(), informers.upgrade()) else { return };
            let update = change.old.as_deref().zip(change.new.as_deref());
            if update.is_some_and(|(old, new)| old.metadata.labels == new.metadata.labels && taints(old) == taints(new))
            {
                return;
            }

            for set in informers.daemon_sets.list() {
                if update.is_none_or(|(old, new)| daemonset::changes_placement(&set, old, new)) {
                    queue.add(ObjectKey::of(&*set));
                }
            }
        });
    },
    keys: |context| context.informers.daemon_sets.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let mut backoff = context.term.lock().daemon_backoffs.remove(key).unwrap_or_default();
        let Some(set) = informers.daemon_sets.with_templates(key) else { return Vec::new() };

        let labels = set.spec.as_ref().and_then(|spec| spec.selector.match_labels.as_ref());
        let observed = daemonset::Observed {
            pods: informers.pods.claimable_with_labels(&*set, labels),
            nodes: informers.nodes.list(),
            revisions: informers.revisions.claimable_by(&*set),
            set,
            failure,
            now: Timestamp::now(),
        };
        let actions = daemonset::reconcile(&observed, &mut backoff);
        context.term.lock().daemon_backoffs.insert(key.clone(), backoff);

        skip_existing_revision(informers, key, actions)
    }),
    concurrent: true,
};

/// Creates, updates and deletes the pods and claims of StatefulSets, by ordinal.
pub(crate) static STATEFUL_SET: Controller = Controller {
    name: "statefulset-controller",
    synced: synced!(stateful_sets, pods, revisions, claims, features),
    wake: |context, queue| {
        context.informers.stateful_sets.feed(queue);
        gates::wake_on_change(context, queue, STATEFUL_SET.keys);
        context
            .informers
            .revisions
            .feed_with(queue, |revision| owner_key(revision, "StatefulSet").into_iter().collect());
        wake_by_pods(
            context,
            queue,
            pod_changes::affects_stateful_set,
            |informers| &informers.stateful_sets,
            |set| Some(set.spec.as_ref()?.selector.clone()),
        );

        // A deleted claim is created again, and a missing pod may wait for a claim to go or to lose its owner.
        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        context.informers.claims.on_change(move |change| {
            let (true, Some(old), Some(informers)) = (queue.is_open(), &change.old, informers.upgrade()) else {
                return;
            };
            if change.new.as_ref().is_some_and(|new| {
                new.metadata.uid == old.metadata.uid && new.metadata.owner_references == old.metadata.owner_references
            }) {
                return;
            }

            let Some((prefix, _ordinal)) = meta::name(&**old).rsplit_once('-') else { return };
            for set in informers.stateful_sets.namespace(meta::namespace(&**old)) {
                if prefix.ends_with(meta::name(&*set)) {
                    queue.add(ObjectKey::of(&*set));
                }
            }
        });
    },
    keys: |context| context.informers.stateful_sets.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let Some(set) = informers.stateful_sets.with_templates(key) else { return Vec::new() };

        // Its pods and their claims are known by their names.
        let mut pods = informers.pods.name_prefix(&key.namespace, &format!("{}-", key.name));
        pods.retain(|pod| meta::controller_of(&pod.metadata).is_none() || has_controller(&**pod, &*set));
        let templates = set.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten());
        let prefixes: BTreeSet<_> =
            templates.map(|template| format!("{}-{}-", meta::name(template), key.name)).collect();

        let observed = statefulset::Observed {
            pods,
            volume_claims: prefixes
                .iter()
                .flat_map(|prefix| informers.claims.name_prefix(&key.namespace, prefix))
                .collect(),
            revisions: informers.revisions.claimable_by(&*set),
            has_default_budget: informers.features.gates().is_at_least(DEFAULT_BUDGET_SINCE_MINOR),
            set,
            failure,
            now: Timestamp::now(),
        };

        let mut actions = statefulset::reconcile(&observed);
        injected_bugs::delete_unready_pods(&observed, &mut actions);
        skip_existing_revision(informers, key, actions)
    }),
    concurrent: true,
};

/// Drops the creation of a ControllerRevision that exists outside the set's control, which would fail every reconcile.
/// The name has the template's hash, so that revision serves as well.
fn skip_existing_revision(informers: &Informers, set: &ObjectKey, mut actions: Vec<Action>) -> Vec<Action> {
    actions.retain(|action| match action {
        Action::Create { target, .. } if target.resource.plural == "controllerrevisions" => {
            informers.revisions.get(&ObjectKey::new(&set.namespace, &target.name)).is_none()
        }
        _ => true,
    });
    actions
}

/// Runs each Job's pods until it completes or fails.
pub(crate) static JOB: Controller = Controller {
    name: workload_metrics::JOB_CONTROLLER,
    synced: synced!(jobs, pods),
    wake: |context, queue| {
        workload_metrics::follow_jobs(context);
        context.informers.jobs.feed(queue);
        wake_by_pods(
            context,
            queue,
            pod_changes::affects_job,
            |informers| &informers.jobs,
            |job| job.spec.as_ref()?.selector.clone(),
        );
    },
    keys: |context| context.informers.jobs.keys(),
    decide: Decide::LiveWithFailure(|context, _, key, failure| Box::pin(sync_job(context, key, failure))),
    concurrent: true,
};

async fn sync_job(context: &Context, key: &ObjectKey, failure: Option<Failure>) -> kube::Result<Vec<Action>> {
    let informers = &context.informers;
    let Some(job) = informers.jobs.with_templates(key) else {
        context.term.lock().job_backoffs.remove(key);
        return Ok(Vec::new());
    };

    let labels = job.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
    let pods = informers.pods.claimable_with_labels(&*job, labels);
    // Read now, since a Job is suspended once, and keeps what that has left of its status.
    let may_be_moved = job::is_being_suspended(&job) && informers.features.read().await?.is_on(gates::MOVABLE_JOBS);
    let observed = job::Observed { job, pods, may_be_moved, failure, now: Timestamp::now() };

    let mut backoff = context.term.lock().job_backoffs.remove(key).unwrap_or_default();
    let mut actions = job::reconcile(&observed, &mut backoff);
    context.term.lock().job_backoffs.insert(key.clone(), backoff);

    injected_bugs::count_pods_before_release(&mut actions);
    Ok(actions)
}

/// Pods that have the Job tracking finalizer but no Job.
pub(crate) static JOB_TRACKING: Controller = Controller {
    name: "job-tracking-controller",
    synced: synced!(jobs, pods),
    wake: |context, queue| {
        context
            .informers
            .pods
            .feed_with(queue, |pod| job::is_tracked(pod).then(|| ObjectKey::of(pod)).into_iter().collect());

        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        context.informers.jobs.on_change(move |change| {
            let (true, Some(old), Some(informers)) = (queue.is_open(), &change.old, informers.upgrade()) else {
                return;
            };
            if change.new.as_ref().is_none_or(|new| meta::uid(&**new) != meta::uid(&**old)) {
                for pod in informers.pods.controlled_by(&**old) {
                    queue.add(ObjectKey::of(&*pod));
                }
            }
        });
    },
    keys: |context| context.informers.pods_with_own_reconcile(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let pod = informers.pods.get(key);
        let job = pod.as_ref().and_then(|pod| informers.jobs.get(&owner_key(&**pod, "Job")?));
        job::release(job.as_deref(), &pod)
    }),
    concurrent: true,
};

/// Creates Jobs on the schedules of CronJobs.
pub(crate) static CRON_JOB: Controller = Controller {
    name: "cronjob-controller",
    synced: synced!(cron_jobs, jobs),
    wake: |context, queue| {
        workload_metrics::follow_scheduled_jobs(context);
        let cron_jobs = queue.clone();
        context.informers.cron_jobs.on_change(move |change| {
            let edit = change.old.as_ref().zip(change.new.as_ref());
            match edit.and_then(|(old, new)| cron_job::delay_after_edit(old, new, Timestamp::now())) {
                Some(delay) => cron_jobs.add_after(change.key.clone(), delay),
                None => cron_jobs.add(change.key.clone()),
            }
        });
        context.informers.jobs.feed_with(queue, |job| owner_key(job, "CronJob").into_iter().collect());
    },
    keys: |context| context.informers.cron_jobs.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let Some(cron_job) = informers.cron_jobs.with_templates(key) else { return Vec::new() };
        let jobs = informers.jobs.controlled_by(&*cron_job);
        cron_job::reconcile(&cron_job::Observed { cron_job, jobs, failure, now: Timestamp::now() })
    }),
    concurrent: true,
};
