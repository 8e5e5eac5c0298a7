//! The controllers. Each entry says which changes enqueue which keys and what is read for a key; the decision is in the
//! core crate.

mod apps;
mod attach_reservations;
mod autoscaler;
pub(crate) mod certificates;
mod cloud;
mod cluster;
mod device_taints;
mod devices;
mod disks;
mod disruption;
pub(crate) mod gates;
mod network;
pub(crate) mod nodes;
mod policies;
mod quota;
mod sets;
mod storage;
mod tokens;
mod volumes;

use crate::engine::Controller;

/// Waits until the informers that a controller reads have caught up with the election.
macro_rules! synced {
    ($($kind:ident),+) => {
        |context| Box::pin(async move { $(context.informers.$kind.caught_up().await;)+ })
    };
}
pub(crate) use synced;

/// The controllers that act when a timer expires, and so run in the leader election's task instead of their own. After
/// the process was paused, that task ends the term before it polls them.
pub(crate) const IN_ELECTION_TASK: [&Controller; 2] = [&nodes::LIFECYCLE, &nodes::EVICTION];

/// All controllers.
pub(crate) const ALL_CONTROLLERS: &[&Controller] = &[
    &apps::REPLICA_SET,
    &apps::REPLICATION_CONTROLLER,
    &apps::DEPLOYMENT,
    &network::ENDPOINT,
    &network::ENDPOINT_SLICE,
    &network::ENDPOINT_SLICE_MIRROR,
    &network::SERVICE_CIDR,
    &nodes::LIFECYCLE,
    &nodes::EVICTION,
    &nodes::NODE_IPAM,
    &nodes::TTL,
    &nodes::POD_GC,
    &nodes::TERMINATED_PODS,
    &cluster::SERVICE_ACCOUNT,
    &tokens::TOKENS,
    &tokens::LEGACY_TOKEN_CLEANER,
    &tokens::TOKEN_CLEANER,
    &tokens::BOOTSTRAP_SIGNER,
    &cluster::NAMESPACE,
    &cluster::GARBAGE,
    &certificates::CERTIFICATES,
    &certificates::TRUST_BUNDLE,
    &cluster::AGGREGATION,
    &sets::DAEMON_SET,
    &sets::STATEFUL_SET,
    &sets::JOB,
    &sets::JOB_TRACKING,
    &sets::CRON_JOB,
    &autoscaler::AUTOSCALER,
    &quota::RESOURCE_QUOTA,
    &disruption::DISRUPTION,
    &disruption::STALE_DISRUPTION,
    &volumes::BINDER,
    &volumes::EPHEMERAL,
    &volumes::CLAIM_PROTECTION,
    &volumes::VOLUME_PROTECTION,
    &volumes::ATTRIBUTES_CLASS_PROTECTION,
    &storage::ATTACH_DETACH,
    &storage::LOCAL_VOLUMES,
    &policies::NETWORK_POLICY,
    &policies::DNS_SERVICE,
    &devices::RESOURCE_CLAIM,
    &devices::RESERVATIONS,
    &device_taints::EVICTION,
    &cloud::NODES,
    &cloud::SERVICES,
    &cloud::NODE_LOAD_BALANCER,
];
