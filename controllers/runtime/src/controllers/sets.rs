//! DaemonSets, StatefulSets, Jobs and CronJobs.

use std::sync::Arc;

use jiff::Timestamp;
use xebec_client::ObjectKey;
use xebec_controllers_core::{cron_job, daemonset, job, meta, node, statefulset};

use super::{apps::wake_by_pods, synced};
use crate::{
    engine::{Controller, Decide},
    indexes::CLAIM,
    informers::owner_key,
};

/// DaemonSets.
pub(crate) static DAEMON_SET: Controller = Controller {
    name: "daemonset-controller",
    synced: synced!(daemon_sets, pods, nodes, revisions),
    wake: |context, queue| {
        context.informers.daemon_sets.feed(queue);
        wake_by_pods(
            context,
            queue,
            |informers| &informers.daemon_sets,
            |set| Some(set.spec.as_ref()?.selector.clone()),
        );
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
            pods: informers.pods.claimable_by(&*set),
            nodes: informers.nodes.list(),
            revisions: informers.revisions.claimable_by(&*set),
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
        wake_by_pods(
            context,
            queue,
            |informers| &informers.stateful_sets,
            |set| Some(set.spec.as_ref()?.selector.clone()),
        );
        // A pending pod's deleted claim is created again.
        let (informers, queue) = (Arc::downgrade(&context.informers), queue.clone());
        context.informers.claims.on_change(move |change| {
            let (None, Some(informers)) = (&change.new, informers.upgrade()) else { return };
            let users = informers.pods.indexed(CLAIM, &change.key.to_string());
            users.iter().filter_map(|pod| owner_key(&**pod, "StatefulSet")).for_each(|set| queue.add(set));
        });
    },
    keys: |context| context.informers.stateful_sets.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let Some(set) = informers.stateful_sets.get(key) else { return Vec::new() };
        statefulset::reconcile(&statefulset::Observed {
            pods: informers.pods.claimable_by(&*set),
            volume_claims: informers.claims.namespace(&key.namespace),
            revisions: informers.revisions.claimable_by(&*set),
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
        wake_by_pods(context, queue, |informers| &informers.jobs, |job| job.spec.as_ref()?.selector.clone());
    },
    keys: |context| context.informers.jobs.keys(),
    decide: Decide::Cached(|context, key, failure| {
        let informers = &context.informers;
        let Some(job) = informers.jobs.get(key) else { return Vec::new() };
        job::reconcile(&job::Observed { pods: informers.pods.claimable_by(&*job), job, failure, now: Timestamp::now() })
    }),
    concurrent: true,
};

/// Pods that have the Job tracking finalizer but no Job.
pub(crate) static JOB_TRACKING: Controller = Controller {
    name: "job-tracking-controller",
    synced: synced!(jobs, pods),
    wake: |context, queue| {
        context
            .informers
            .pods
            .feed_with(queue, |pod| job::is_tracked(pod).then(|| ObjectKey::of(pod)).into_iter().collect());
        let (informers, queue) = (Arc::downgrade(&context.informers), queue.clone());
        context.informers.jobs.on_change(move |change| {
            let (Some(old), Some(informers)) = (&change.old, informers.upgrade()) else { return };
            if change.new.as_ref().is_none_or(|new| meta::uid(&**new) != meta::uid(&**old)) {
                informers.pods.controlled_by(&**old).iter().for_each(|pod| queue.add(ObjectKey::of(&**pod)));
            }
        });
    },
    keys: |context| context.informers.pods.keys(),
    decide: Decide::Cached(|context, key, _| {
        let informers = &context.informers;
        let pod = informers.pods.get(key);
        let job = pod.as_ref().and_then(|pod| informers.jobs.get(&owner_key(&**pod, "Job")?));
        job::release(job.as_deref(), &pod)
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
        let jobs = informers.jobs.controlled_by(&*cron_job);
        cron_job::reconcile(&cron_job::Observed { cron_job, jobs, now: Timestamp::now() })
    }),
    concurrent: true,
};
