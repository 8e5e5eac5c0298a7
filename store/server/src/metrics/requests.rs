//! Request latencies under etcd's names (etcd `server/etcdserver/v3_server.go`, `requestDurationSec`;
//! `server/storage/mvcc/kvstore.go`, `hashSec`).

use std::time::Duration;

use tonic::Code;

use crate::exposition::{Exposition, Histogram, NANOS_PER_SECOND};

/// From 1 ms to 8 s.
type RequestTimes = Histogram<1_000_000, 14>;
/// From 10 ms to 164 s.
type HashTimes = Histogram<10_000_000, 15>;

/// What etcd measures of the calls of one method.
#[derive(Debug)]
pub(crate) enum Requests {
    /// Requests of one type.
    Typed { kind: String, is_read: bool, succeeded: RequestTimes, failed: RequestTimes },
    /// Hashes of the keyspace, which have a metric each.
    Hashes { name: &'static str, help: &'static str, took: HashTimes },
}

impl Requests {
    /// Nothing for methods that etcd does not measure.
    pub fn of(service: &str, method: &str) -> Option<Self> {
        // As etcd's `getRequestType` has them.
        let requests = match (service, method) {
            ("etcdserverpb.KV", "Range") => Self::reads(method),
            ("etcdserverpb.KV", "Compact") => Self::writes("Compaction"),
            ("etcdserverpb.KV", "Put" | "DeleteRange" | "Txn")
            | ("etcdserverpb.Lease", "LeaseGrant" | "LeaseRevoke")
            | ("etcdserverpb.Maintenance", "Alarm") => Self::writes(method),
            ("etcdserverpb.Auth", _) if method.starts_with("Auth") => Self::writes(method),
            ("etcdserverpb.Auth", _) => Self::writes(&format!("Auth{method}")),
            ("etcdserverpb.Maintenance", "Hash") => {
                Self::hashes("etcd_mvcc_hash_duration_seconds", "The latency distribution of storage hash operation.")
            }
            ("etcdserverpb.Maintenance", "HashKV") => Self::hashes(
                "etcd_mvcc_hash_rev_duration_seconds",
                "The latency distribution of storage hash by revision operation.",
            ),
            _ => return None,
        };
        Some(requests)
    }

    /// Transactions that only read, which are a type of their own.
    pub fn readonly_txns() -> Self {
        Self::reads("ReadonlyTxn")
    }

    fn reads(kind: &str) -> Self {
        Self::typed(kind, true)
    }

    fn writes(kind: &str) -> Self {
        Self::typed(kind, false)
    }

    fn typed(kind: &str, is_read: bool) -> Self {
        let succeeded = RequestTimes::default();
        let failed = RequestTimes::default();
        Self::Typed { kind: kind.to_owned(), is_read, succeeded, failed }
    }

    fn hashes(name: &'static str, help: &'static str) -> Self {
        Self::Hashes { name, help, took: HashTimes::default() }
    }

    /// Records a request with this status.
    pub fn note(&self, code: Code, took: Duration) {
        match self {
            Self::Typed { is_read, succeeded, failed, .. } => match has_succeeded(*is_read, code) {
                Some(true) => succeeded.observe_time(took),
                Some(false) => failed.observe_time(took),
                None => {}
            },
            Self::Hashes { took: all, .. } if code == Code::Ok => all.observe_time(took),
            Self::Hashes { .. } => {}
        }
    }

    /// Writes all of these metrics. As in etcd, a request type appears after its first request.
    pub fn expose(all: &[&Self], out: &mut Exposition) {
        let family = "etcd_server_request_duration_seconds";
        out.family(family, "histogram", "Response latency distribution in seconds for each type.");
        for requests in all {
            if let Self::Typed { kind, succeeded, failed, .. } = requests {
                for (success, took) in [("false", failed), ("true", succeeded)] {
                    if !took.is_empty() {
                        out.histogram(family, &[("success", success), ("type", kind)], took, NANOS_PER_SECOND);
                    }
                }
            }
        }
        for requests in all {
            if let Self::Hashes { name, help, took } = requests {
                out.family(name, "histogram", help);
                out.histogram(name, &[], took, NANOS_PER_SECOND);
            }
        }
    }
}

/// Whether a request counts as a success; `None` if it is not counted. In etcd an applied proposal is a success even if
/// the state machine rejects it, and a request rejected before proposing is not measured.
fn has_succeeded(is_read: bool, code: Code) -> Option<bool> {
    match code {
        Code::Ok => Some(true),
        Code::InvalidArgument | Code::Unauthenticated => None,
        // Writes get this code before proposing; reads get it from the response budget.
        Code::ResourceExhausted => is_read.then_some(false),
        Code::NotFound | Code::FailedPrecondition | Code::OutOfRange | Code::PermissionDenied => Some(!is_read),
        _ => Some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(all: &[&Requests]) -> String {
        let mut exposition = Exposition::default();
        Requests::expose(all, &mut exposition);
        exposition.into_text()
    }

    #[test]
    fn requests_have_etcds_names() {
        let kind = |service: &str, method: &str| match Requests::of(service, method) {
            Some(Requests::Typed { kind, .. }) => kind,
            other => format!("{other:?}"),
        };
        assert_eq!(kind("etcdserverpb.KV", "Compact"), "Compaction");
        let auth = ["AuthEnable", "Authenticate", "UserAdd"].map(|method| kind("etcdserverpb.Auth", method));
        assert_eq!(auth, ["AuthEnable", "Authenticate", "AuthUserAdd"]);
        assert_eq!(kind("etcdserverpb.KV", "RangeStream"), "None");
    }

    #[test]
    fn a_rejection_counts_as_success_for_a_write_and_as_failure_for_a_read() {
        let reads = Requests::readonly_txns();
        let writes = Requests::writes("Put");
        for code in [Code::OutOfRange, Code::InvalidArgument, Code::Unavailable] {
            for requests in [&reads, &writes] {
                requests.note(code, Duration::from_millis(3));
            }
        }
        let text = shown(&[&reads, &writes]);
        let count = |labels: &str| {
            let sample = format!("etcd_server_request_duration_seconds_count{{{labels}}} ");
            text.lines().find_map(|line| line.strip_prefix(&sample))
        };
        assert_eq!(count("success=\"false\",type=\"ReadonlyTxn\""), Some("2"));
        assert_eq!(count("success=\"true\",type=\"ReadonlyTxn\""), None);
        assert_eq!(count("success=\"false\",type=\"Put\""), Some("1"));
        assert_eq!(count("success=\"true\",type=\"Put\""), Some("1"));
        assert!(text.contains("{success=\"true\",type=\"Put\",le=\"0.004\"} 1\n"), "{text}");
        assert!(text.contains("{success=\"true\",type=\"Put\",le=\"0.002\"} 0\n"), "{text}");
    }
}
