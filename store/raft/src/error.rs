//! Errors of requests and of startup.

use std::path::PathBuf;

use xebec_store_log::LogError;

use crate::types::MemberId;

/// A request got no result from the cluster. Rejections by the state machine are not failures.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RequestFailure {
    /// No leader was elected within the request timeout. The request had no effect.
    #[error("no leader")]
    NoLeader,
    /// The leader changed while the request was in flight. It may or may not have been applied.
    #[error("leader changed")]
    LeaderChanged,
    /// The request timed out. It may have been applied, or may still be.
    #[error("request timed out")]
    Timeout,
    /// Like [`Self::Timeout`]; this member was elected soon after the request arrived, so the previous leader may have
    /// lost it.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutDueToLeaderFail,
    /// Like [`Self::Timeout`]; meanwhile this member lost its connection to the leader or, as leader, to a quorum.
    #[error("request timed out, possibly due to connection lost")]
    TimeoutDueToConnectionLost,
    /// Too many requests are queued. The request had no effect.
    #[error("too many requests")]
    TooManyRequests,
    /// This member has stopped.
    #[error("server stopped")]
    Stopped,
    /// This member is not the leader, and the request is for the leader only.
    #[error("not leader")]
    NotLeader,
    /// The requested member does not exist.
    #[error("member {0:x} is unknown")]
    UnknownMember(MemberId),
    /// A message could not be encoded or decoded.
    #[error("malformed message: {0}")]
    Malformed(String),
}

/// A member could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The Raft log failed to open.
    #[error("raft log: {0}")]
    Log(#[from] LogError),
    /// The keyspace failed to open.
    #[error("keyspace: {0}")]
    Keyspace(#[from] xebec_store_disk::DiskError),
    /// The log has entries, but the vote file is missing.
    #[error(
        "{}: the vote file is missing, so this member could vote twice in a term; restore the file, or remove \
         this member, empty its data directory and add it again",
        log_dir.join("state").display()
    )]
    VoteMissing {
        /// The log's directory.
        log_dir: PathBuf,
    },
    /// The log ends before what the keyspace has applied: acknowledged entries are gone.
    #[error(
        "{}: the log ends at entry {last}, but entry {applied} was applied: the log was truncated or replaced", log_dir.display()
    )]
    LogTooShort {
        /// The log's directory.
        log_dir: PathBuf,
        /// Last entry in the log.
        last: u64,
        /// Last entry applied.
        applied: u64,
    },
    /// The data belongs to another member or cluster.
    #[error(
        "{}: belongs to member {found_member:x} of cluster {found_cluster:x}, not to member {member:x} of cluster {cluster:x}",
        path.display()
    )]
    Identity {
        /// The identity file.
        path: PathBuf,
        /// Member in the file.
        found_member: MemberId,
        /// Cluster in the file.
        found_cluster: u64,
        /// Member the flags describe.
        member: MemberId,
        /// Cluster the flags describe.
        cluster: u64,
    },
    /// A file cannot be used.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The flags contradict each other.
    #[error("{0}")]
    Config(String),
    /// openraft failed to start.
    #[error("raft: {0}")]
    Raft(String),
}

/// Why a member that has a leader cannot serve writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoProgress {
    /// Entries are waiting, and the leader's commit index stands still.
    #[error("the leader has committed nothing for {seconds} s; check the members' disks, their network and its MTU")]
    NoCommits {
        /// For how long.
        seconds: u64,
    },
    /// The leader's heartbeats arrive, but this member's probes get no response.
    #[error("the leader does not respond to this member; check the firewall of its peer port, and the network's MTU")]
    LeaderUnreachable,
}
