use std::sync::Arc;

use jiff::Timestamp;
use xebec_client::{ObjectKey, Queue};
use xebec_controllers_core::{cron_job, daemonset, job, meta, node, statefulset};

use super::{apps::owned_or_free, synced};
use crate::{
    context::Context,
    engine::{Controller, Decide},
    informers::{OWNER, owner_key},
};

/// DaemonSets.
pub(crate) static DAEMON_SET: Controller = Controller {
    name: "daemonset-controller",
    synced: synced!(daemon_sets, pods, nodes, revisions),
    wake: |context, queue| {
        context.informers.daemon_sets.feed(queue);
        wake_by_pods(context, queue, "DaemonSet");
        let informers = Arc::downgrade(&context.informers);
        let queue = queue.clone();
        context.informers.nodes.on_change(move |change| {
            // A heartbeat changes nothing a DaemonSet looks at.
            let relevant = |node: &Option<Arc<k8s_openapi::api::core::v1::Node>>| {
                node.as_ref().map(|node| {
                    let taints = node.spec.as_ref().and_then(|spec| spec.taints.clone());
                    (node.metadata.labels.clone(), taints, node::readiness(node) == "True")
                })
            };
            let (Some(informers), true) = (informers.upgrade(), relevant(&change.old) != relevant(&change.new)) else {
                return;
            };
            informers.daemon_sets.keys().into_iter().for_each(|key| queue.add(key));
        });
    },
    keys: |context| context.informers.daemon_sets.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let Some(set) = informers.daemon_sets.get(key) else { return Vec::new() };
        daemonset::reconcile(&daemonset::Observed {
            pods: owned_or_free(&informers.pods, &*set),
            nodes: informers.nodes.list(),
            revisions: owned_or_free(&informers.revisions, &*set),
            set,
            failure,
            now: Timestamp::now(),
        })
    }),
    concurrent: true,
};

/// StatefulSets.
pub(crate) static STATEFUL_SET: Controller = Controller {
    name: "statefulset-controller",
    synced: synced!(stateful_sets, pods, revisions, claims),
    wake: |context, queue| {
        context.informers.stateful_sets.feed(queue);
        wake_by_pods(context, queue, "StatefulSet");
    },
    keys: |context| context.informers.stateful_sets.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let Some(set) = informers.stateful_sets.get(key) else { return Vec::new() };
        statefulset::reconcile(&statefulset::Observed {
            pods: owned_or_free(&informers.pods, &*set),
            volume_claims: informers.claims.namespace(&key.namespace),
            revisions: owned_or_free(&informers.revisions, &*set),
            set,
            failure,
            now: Timestamp::now(),
        })
    }),
    concurrent: true,
};

/// Jobs.
pub(crate) static JOB: Controller = Controller {
    name: "job-controller",
    synced: synced!(jobs, pods),
    wake: |context, queue| {
        context.informers.jobs.feed(queue);
        wake_by_pods(context, queue, "Job");
    },
    keys: |context| context.informers.jobs.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let job = informers.jobs.get(key);
        let here = informers.pods.namespace(&key.namespace);
        let named = here.iter().filter(|pod| owner_key(&***pod, "Job").as_ref() == Some(key));
        let mut actions = job::release(job.as_deref(), named);
        if let Some(job) = job {
            let pods = owned_or_free(&informers.pods, &*job);
            actions.extend(job::reconcile(&job::Observed { pods, job, failure, now: Timestamp::now() }));
        }
        actions
    }),
    concurrent: true,
};

/// CronJobs.
pub(crate) static CRON_JOB: Controller = Controller {
    name: "cronjob-controller",
    synced: synced!(cron_jobs, jobs),
    wake: |context, queue| {
        context.informers.cron_jobs.feed(queue);
        context.informers.jobs.feed_with(queue, |job| owner_key(job, "CronJob").into_iter().collect());
    },
    keys: |context| context.informers.cron_jobs.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let Some(cron_job) = informers.cron_jobs.get(key) else { return Vec::new() };
        let jobs = informers.jobs.indexed(OWNER, meta::uid(&*cron_job));
        cron_job::reconcile(&cron_job::Observed { cron_job, jobs, now: Timestamp::now() })
    }),
    concurrent: true,
};

/// A pod wakes its owner. One that nobody owns is found when its adopter is looked at next.
fn wake_by_pods(context: &Arc<Context>, queue: &Queue<ObjectKey>, kind: &'static str) {
    context.informers.pods.feed_with(queue, move |pod| owner_key(pod, kind).into_iter().collect());
}
