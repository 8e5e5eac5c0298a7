//! The replicated keyspace: openraft bound to the Raft log, the keyspace and the peers.
//!
//! [`start`] opens a member's data and runs it. [`Member`] is the handle for batched proposals ([`Member::propose`]),
//! linearizable reads ([`Member::linearizable`]), leases, membership and the keyspace. Any member serves any request,
//! and forwards what only the leader can do over the peer services ([`PeerService`]). Raft has its own runtime, so that
//! client load cannot delay a heartbeat.
//!
//! A write is proposed, appended, committed, applied (by the pure `xebec-store-core`), written to the keyspace,
//! published to the [`Feed`] and answered. `docs/internals/store.md` describes the modules and their layering.

mod blocking;
mod cluster;
mod components;
mod deprecated_methods;
mod error;
mod failover;
pub mod fuzzing;
mod gc;
mod inspect;
mod lease;
mod member;
mod membership;
mod metrics;
mod network;
mod node;
mod peer_service;
mod raft_config;
mod read;
mod start;
mod state;
mod stopped;
mod storage;
#[cfg(test)]
mod testing;
mod timing;
mod transport;
mod types;
mod wire;
mod write;

pub use blocking::{blocking, periodic_yield};
pub use cluster::{
    identity::{Identity, cluster_id, is_initialized, member_id},
    members::{ClusterMembers, MemberInfo, low_disk_space_command},
    reconfiguration::{MembershipChange, MembershipOutcome, MembershipRefusal, ReconfigurationLimits, are_peer_urls},
};
pub use error::{NoProgress, RequestFailure, StartError};
pub use inspect::LoggedEntry;
pub use member::{Member, MemberStatus};
pub use metrics::{
    counter::Counter,
    counts::Counts,
    promotions::Promotions,
    traffic::PeerCounts,
    transfers::{TransferCounts, Transfers},
};
pub use node::retry::REQUEST_TIMEOUT;
pub use peer_service::PeerService;
pub use start::{ELECTION_MILLIS_DEFAULT, HEARTBEAT_MILLIS_DEFAULT, MemberConfig, start, start_here};
pub use state::{feed::Feed, lessor::LeaseTtl, machine::COMPARISON_RECORD};
pub use stopped::StoppedMember;
pub use storage::{
    check::{CheckReport, check_data},
    disk_space::SpaceReclaimer,
    env::{Retention, StorageEnv},
    log_dir::place_log,
    reserve::{DiskSpace, Reserve},
    restore::{ETCDS_MEMBER_DIR, ETCDS_MEMBER_DIR_MOVING, RestoreError, RestoreRevisions, RestoredDataDir},
};
pub use timing::election_timeout_max;
pub use transport::channel::{Dialer, PeerTransport, TransportError, transport};
pub use types::{Batch, MemberId, MemberNode, Outcome, Outcomes, TypeConfig};
pub use wire::weight_bytes as command_bytes;
