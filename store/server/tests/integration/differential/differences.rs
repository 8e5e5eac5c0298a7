//! The differences that the comparison allows: between etcd versions, or intended by Xebec.

use crate::differential::{step::Step, users::UserStep, watches::BESIDE_COMPACTED};

/// A difference that is known.
struct Known {
    /// Versions of etcd (major, minor) that answer otherwise: from, and up to but not including.
    versions: ((u32, u32), (u32, u32)),
    /// Why, and why Xebec answers as it does.
    #[allow(dead_code, reason = "for readers, and for Debug")]
    reason: &'static str,
    /// Matches the step, etcd's outcome and Xebec's.
    is_it: fn(&Step, &str, &str) -> bool,
}

const EVER: (u32, u32) = (u32::MAX, 0);

const KNOWN: &[Known] = &[
    Known {
        versions: ((3, 0), (3, 7)),
        reason: "keys_only leaves out the lease from 3.7 on (`mvcc.RangeOptions.FastKeysOnly`); Xebec answers as 3.7",
        is_it: |step, theirs, ours| asks_keys_only(step) && without_leases(theirs) == without_leases(ours),
    },
    Known {
        versions: ((3, 0), (3, 7)),
        reason: "before 3.7 a transaction's put looks for the key first, and then for the lease; Xebec as 3.7",
        is_it: |step, theirs, ours| {
            matches!(step, Step::Txn(_))
                && theirs == "InvalidArgument: etcdserver: key not found"
                && ours == "NotFound: etcdserver: requested lease not found"
        },
    },
    Known {
        versions: ((3, 0), (3, 5)),
        reason: "3.4 answers a request for progress at once, wherever the watches are; Xebec as 3.5 and later",
        is_it: |step, theirs, ours| {
            matches!(step, Step::Progress { .. }) && ours.starts_with("silence") && theirs.starts_with("watch -1 at ")
        },
    },
    Known {
        versions: ((3, 0), (3, 5)),
        reason: "3.4 checks all of a transaction's puts and then its ranges, so that of two faults it names the other",
        is_it: |step, theirs, ours| {
            let of_a_put =
                ["InvalidArgument: etcdserver: key not found", "NotFound: etcdserver: requested lease not found"];
            matches!(step, Step::Txn(_))
                && of_a_put.contains(&theirs)
                && ours.starts_with("OutOfRange: etcdserver: mvcc")
        },
    },
    Known {
        versions: ((3, 0), EVER),
        reason: "etcd gives no progress to a stream with a watch that compaction cancelled, until the client cancels it \
                 as well; Xebec counts running watches only",
        is_it: |step, theirs, ours| {
            matches!(step, Step::Progress { .. })
                && theirs.strip_prefix("silence") == Some(BESIDE_COMPACTED)
                && ours.starts_with("watch -1 at ")
        },
    },
    Known {
        versions: ((3, 0), (3, 7)),
        reason: "before 3.7 who may read a key may watch it and all that follow it; Xebec as 3.7",
        is_it: |step, theirs, ours| {
            matches!(step, Step::User(UserStep::Watch(create)) if create.range_end.as_ref() == b"\0")
                && theirs.contains("canceled: false")
                && ours.contains("permission denied")
        },
    },
    Known {
        versions: ((3, 0), EVER),
        reason: "some of etcd's answers have no header, more of them in older versions; Xebec's may have one",
        is_it: |_, theirs, ours| theirs.ends_with(" at None") && without_revision(theirs) == without_revision(ours),
    },
    Known {
        versions: ((3, 0), (3, 5)),
        reason: "3.4 tells who has waited for a lock that he holds it, even if his own key went meanwhile; Xebec as 3.5 and later",
        is_it: |_, theirs, ours| {
            let is_lost = |theirs: &str, ours: &str| {
                theirs.contains("LockResponse") && ours.contains("Unknown: mutex: session is expired")
            };
            let mut lines = theirs.lines().zip(ours.lines());
            theirs.lines().count() == ours.lines().count()
                && lines.all(|(theirs, ours)| theirs == ours || is_lost(theirs, ours))
        },
    },
];

/// A call's outcome without the header revision.
fn without_revision(outcome: &str) -> &str {
    outcome.rsplit_once(" at ").map_or(outcome, |(answer, _)| answer)
}

fn asks_keys_only(step: &Step) -> bool {
    fn txn_does(txn: &xebec_proto::etcdserverpb::TxnRequest) -> bool {
        use xebec_proto::etcdserverpb::request_op::Request;
        txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
            Some(Request::RequestRange(range)) => range.keys_only,
            Some(Request::RequestTxn(txn)) => txn_does(txn),
            _ => false,
        })
    }
    match step {
        Step::Range(range) => range.keys_only,
        Step::Txn(txn) => txn_does(txn),
        _ => false,
    }
}

fn without_leases(outcome: &str) -> String {
    outcome.split("lease: ").map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit() || c == '-')).collect()
}

/// Whether a difference is one that is known of this version.
pub fn is_known(version: (u32, u32), step: &Step, theirs: &str, ours: &str) -> bool {
    let applies = |known: &&Known| version >= known.versions.0 && version < known.versions.1;
    KNOWN.iter().filter(applies).any(|known| (known.is_it)(step, theirs, ours))
}
