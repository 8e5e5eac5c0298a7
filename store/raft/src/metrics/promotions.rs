//! Promotions of learners, counted by the leader that decides them (etcd `server/etcdserver/server.go`, `PromoteMember`).

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::{
    cluster::reconfiguration::{MembershipOutcome, MembershipRefusal},
    error::RequestFailure,
    metrics::counter::Counter,
};

/// The outcomes of the promotions that this member decided.
#[derive(Debug, Default)]
pub struct Promotions {
    /// Successful promotions.
    pub succeeded: Counter,
    /// Failures by reason; the set of reasons is fixed.
    failed: Mutex<BTreeMap<String, u64>>,
}

impl Promotions {
    /// Failed promotions, by etcd's reason text.
    #[must_use]
    pub fn failed(&self) -> BTreeMap<String, u64> {
        self.failed.lock().clone()
    }

    pub(crate) fn note(&self, outcome: &Result<MembershipOutcome, RequestFailure>) {
        let reason = match outcome {
            Ok(Ok(_)) => return self.succeeded.add(1),
            // The actual leader counts this one.
            Err(RequestFailure::NotLeader) => return,
            Ok(Err(refusal)) => reason(*refusal),
            Err(failure) => format!("etcdserver: {failure}"),
        };
        *self.failed.lock().entry(reason).or_default() += 1;
    }
}

/// etcd labels by its internal error texts, which differ from those that clients get (`api/membership/errors.go`).
fn reason(refusal: MembershipRefusal) -> String {
    match refusal {
        MembershipRefusal::NotFound => "membership: ID not found".to_owned(),
        MembershipRefusal::NotLearner => "membership: can only promote a learner member".to_owned(),
        refusal => refusal.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_promotions_are_labelled_with_etcds_reasons() {
        let promotions = Promotions::default();
        for outcome in [
            Ok(Err(MembershipRefusal::LearnerNotReady)),
            Ok(Err(MembershipRefusal::LearnerNotReady)),
            Ok(Err(MembershipRefusal::NotFound)),
            Err(RequestFailure::Timeout),
            Err(RequestFailure::NotLeader),
            Ok(Ok(7)),
        ] {
            promotions.note(&outcome);
        }

        assert_eq!(promotions.succeeded.get(), 1);
        let expected = [
            ("etcdserver: can only promote a learner member which is in sync with leader", 2),
            ("etcdserver: request timed out", 1),
            ("membership: ID not found", 1),
        ];
        assert_eq!(promotions.failed(), BTreeMap::from(expected.map(|(reason, count)| (reason.to_owned(), count))));
    }
}
