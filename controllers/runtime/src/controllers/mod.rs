//! The controllers. Each entry says which changes enqueue which keys and what is read for a key; the decision is in the
//! core crate.

mod apps;
mod autoscaler;
pub(crate) mod certificates;
mod cloud;
mod cluster;
mod disruption;
mod network;
mod nodes;
mod quota;
mod sets;
mod volumes;

use crate::engine::Controller;

/// Waits for the informers that a controller reads.
macro_rules! synced {
    ($($kind:ident),+) => {
        |context| Box::pin(async move { $(context.informers.$kind.synced().await;)+ })
    };
}
pub(crate) use synced;

/// Every controller there is.
pub(crate) const ALL_CONTROLLERS: &[&Controller] = &[
    &apps::REPLICA_SET,
    &apps::REPLICATION_CONTROLLER,
    &apps::DEPLOYMENT,
    &network::ENDPOINT,
    &network::ENDPOINT_SLICE,
    &network::ENDPOINT_SLICE_MIRROR,
    &nodes::LIFECYCLE,
    &nodes::EVICTION,
    &nodes::NODE_IPAM,
    &nodes::POD_GC,
    &nodes::TERMINATED_PODS,
    &cluster::SERVICE_ACCOUNT,
    &cluster::TOKENS,
    &cluster::NAMESPACE,
    &cluster::GARBAGE,
    &certificates::CERTIFICATES,
    &cluster::AGGREGATION,
    &sets::DAEMON_SET,
    &sets::STATEFUL_SET,
    &sets::JOB,
    &sets::CRON_JOB,
    &autoscaler::AUTOSCALER,
    &quota::RESOURCE_QUOTA,
    &disruption::DISRUPTION,
    &disruption::STALE_DISRUPTION,
    &volumes::BINDER,
    &volumes::EPHEMERAL,
    &volumes::CLAIM_PROTECTION,
    &volumes::VOLUME_PROTECTION,
    &cloud::NODES,
    &cloud::SERVICES,
];
