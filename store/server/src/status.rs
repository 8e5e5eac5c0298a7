//! Maps errors to etcd's exact gRPC codes and texts, both of which clients match (etcd `api/v3rpc/rpctypes/error.go`).

use std::error::Error;

use http::HeaderMap;
use tonic::{Code, Status};
use xebec_store_core::{RequestError, ViewError, auth::AuthError};
use xebec_store_disk::DiskError;
use xebec_store_raft::{MembershipRefusal, RequestFailure};

/// A status as response trailers.
pub(crate) fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    if status.add_header(&mut trailers).is_err() {
        tracing::error!(%status, "failed to encode a status as trailers");
    }
    trailers
}

/// A failed request as a gRPC status.
pub(crate) trait IntoStatus {
    fn into_status(self) -> Status;
}

impl IntoStatus for RequestError {
    fn into_status(self) -> Status {
        let code = match self {
            Self::EmptyKey
            | Self::KeyNotFound
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::TooManyOps
            | Self::DuplicateKey
            | Self::InvalidSortOption => Code::InvalidArgument,
            Self::Compacted | Self::FutureRevision | Self::LeaseTtlTooLarge => Code::OutOfRange,
            Self::NoSpace => Code::ResourceExhausted,
            Self::LeaseNotFound => Code::NotFound,
            Self::LeaseExists => Code::FailedPrecondition,
            Self::Corrupt => Code::DataLoss,
            Self::Auth(refusal) => return refusal.into_status(),
        };
        Status::new(code, self.to_string())
    }
}

impl IntoStatus for AuthError {
    fn into_status(self) -> Status {
        let code = match self {
            Self::UserEmpty
            | Self::RoleEmpty
            | Self::AuthFailed
            | Self::PermissionNotGiven
            | Self::InvalidAuthManagement
            | Self::OldRevision => Code::InvalidArgument,
            Self::RootUserNotExist
            | Self::RootRoleNotExist
            | Self::UserAlreadyExists
            | Self::UserNotFound
            | Self::RoleAlreadyExists
            | Self::RoleNotFound
            | Self::RoleNotGranted
            | Self::PermissionNotGranted
            | Self::AuthNotEnabled => Code::FailedPrecondition,
            Self::PermissionDenied => Code::PermissionDenied,
            Self::InvalidAuthToken => Code::Unauthenticated,
            // etcd does not translate this one.
            Self::NoPasswordUser => Code::Unknown,
        };
        Status::new(code, self.to_string())
    }
}

impl IntoStatus for RequestFailure {
    fn into_status(self) -> Status {
        match self {
            Self::NoLeader => no_leader(),
            Self::LeaderChanged => Status::unavailable("etcdserver: leader changed"),
            Self::Timeout => timed_out(),
            Self::TimeoutDueToLeaderFail => {
                Status::unavailable("etcdserver: request timed out, possibly due to previous leader failure")
            }
            Self::TimeoutDueToConnectionLost => {
                Status::unavailable("etcdserver: request timed out, possibly due to connection lost")
            }
            Self::TooManyRequests => Status::resource_exhausted("etcdserver: too many requests"),
            Self::Stopped => stopped(),
            Self::NotLeader => not_leader(),
            Self::UnknownMember(_) => Status::failed_precondition("etcdserver: bad leader transferee"),
            Self::Malformed(reason) => {
                tracing::error!(reason, "a request failed");
                Status::internal("etcdserver: internal error")
            }
        }
    }
}

impl IntoStatus for MembershipRefusal {
    fn into_status(self) -> Status {
        let code = match self {
            Self::BadUrls => Code::InvalidArgument,
            Self::NotFound => Code::NotFound,
            Self::Unhealthy => Code::Unavailable,
            // etcd returns its client's error here, which has no code (`v3rpc/util.go`).
            Self::NotEnoughStarted => Code::Unknown,
            Self::MemberExists
            | Self::PeerUrlExists
            | Self::NotLearner
            | Self::LearnerNotReady
            | Self::TooManyLearners => Code::FailedPrecondition,
        };
        Status::new(code, self.to_string())
    }
}

impl IntoStatus for ViewError {
    fn into_status(self) -> Status {
        tracing::error!(error = %self, cause = %self.0, "failed to read the keyspace");
        Status::internal("etcdserver: the keyspace cannot be read")
    }
}

impl IntoStatus for DiskError {
    fn into_status(self) -> Status {
        if let Self::Unreadable { revision, compacted, .. } = &self {
            let refusal = if revision < compacted { RequestError::Compacted } else { RequestError::FutureRevision };
            return refusal.into_status();
        }
        tracing::error!(error = &self as &dyn Error, "failed to read the keyspace");
        Status::internal("etcdserver: the keyspace cannot be read")
    }
}

impl IntoStatus for tokio::task::JoinError {
    fn into_status(self) -> Status {
        tracing::error!(error = %self, "request task panicked or was cancelled");
        Status::internal("etcdserver: internal error")
    }
}

/// `ErrGRPCNoLeader`.
pub(crate) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

/// `ErrGRPCTimeout`.
pub(crate) fn timed_out() -> Status {
    Status::unavailable("etcdserver: request timed out")
}

/// `ErrGRPCNotLeader`.
pub(crate) fn not_leader() -> Status {
    Status::failed_precondition("etcdserver: not leader")
}

/// `ErrGRPCNotSupportedForLearner`.
pub(crate) fn not_for_learners() -> Status {
    Status::failed_precondition("etcdserver: rpc not supported for learner")
}

/// `ErrGRPCStopped`.
pub(crate) fn stopped() -> Status {
    Status::unavailable("etcdserver: server stopped")
}

/// `ErrGRPCRequestTooLarge`.
pub(crate) fn request_too_large() -> Status {
    Status::invalid_argument("etcdserver: request is too large")
}

/// `mvcc.ErrWatcherDuplicateID`, as a cancel reason.
pub(crate) const DUPLICATE_WATCH_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
/// `mvcc.ErrEmptyWatcherRange`, as a cancel reason.
pub(crate) const EMPTY_WATCH_RANGE: &str = "mvcc: watcher range is empty";
/// `ErrGRPCCompacted`, as a cancel reason.
pub(crate) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_failures_have_etcds_codes_and_texts() {
        for (failure, code, words) in [
            (RequestFailure::NoLeader, Code::Unavailable, "etcdserver: no leader"),
            (RequestFailure::LeaderChanged, Code::Unavailable, "etcdserver: leader changed"),
            (RequestFailure::Timeout, Code::Unavailable, "etcdserver: request timed out"),
            (
                RequestFailure::TimeoutDueToLeaderFail,
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            (
                RequestFailure::TimeoutDueToConnectionLost,
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to connection lost",
            ),
            (RequestFailure::Stopped, Code::Unavailable, "etcdserver: server stopped"),
            (RequestFailure::TooManyRequests, Code::ResourceExhausted, "etcdserver: too many requests"),
            (RequestFailure::NotLeader, Code::FailedPrecondition, "etcdserver: not leader"),
            (RequestFailure::UnknownMember(7), Code::FailedPrecondition, "etcdserver: bad leader transferee"),
        ] {
            let status = failure.into_status();
            assert_eq!((status.code(), status.message()), (code, words));
        }
    }
}
