//! What releases up to 0.4.0 exported as `xebec-store-raft`. The code is in `store/raft/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::{
    LeaseLife, Room, Roster, Seed, SeedError, SeedRevisions, Surroundings, Tally, giving_way, room_command,
};
pub use live::{
    Batch, COMPARISON_RECORD, CheckReport, ClusterMembers, Counter, Counts, Dialer, DiskSpace, ELECTION_MILLIS_DEFAULT,
    ETCDS_MEMBER_DIR, ETCDS_MEMBER_DIR_MOVING, Feed, HEARTBEAT_MILLIS_DEFAULT, Identity, LeaseTtl, LoggedEntry, Member,
    MemberConfig, MemberId, MemberInfo, MemberNode, MemberStatus, MembershipChange, MembershipOutcome,
    MembershipRefusal, Outcome, Outcomes, PeerCounts, PeerService, PeerTransport, Promotions, REQUEST_TIMEOUT,
    ReconfigurationLimits, RequestFailure, Reserve, RestoreError, RestoreRevisions, RestoredDataDir, Retention,
    SpaceReclaimer, StartError, StoppedMember, StorageEnv, TransferCounts, Transfers, TransportError, TypeConfig,
    are_peer_urls, blocking, check_data, cluster_id, command_bytes, is_initialized, low_disk_space_command, member_id,
    periodic_yield, place_log, start, start_here, transport,
};

pub mod fuzzing {
    pub use live::fuzzing::{
        WIRE_KINDS, WireKind, WireSeed, log_payloads, read_log, receive_snapshot, snapshot_parts, wire_seeds,
    };
}
