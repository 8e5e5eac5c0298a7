//! Batches lease keep-alives: all waiting renewals share one request to the leader.
//!
//! etcd renews in the leader's memory, one peer request each. Here a renewal also confirms leadership, once per batch:
//! through the requesting follower's term, or through a quorum (see [`read_index`](crate::read::read_index)).

use tokio::sync::mpsc;
use tonic::Status;
use xebec_proto::xebec::peer::v1::LeaseRenewRequest;
use xebec_store_core::LeaseId;

use crate::{
    error::RequestFailure,
    lease::service::{LeaseService, Renewal, Renewed},
};

/// Maximum queued renewals.
pub(crate) const RENEWALS_WAITING_MAX: usize = 20_000;
/// Maximum renewals per batch.
pub(crate) const RENEWALS_PER_ROUND_MAX: usize = 4_096;

/// Serves renewals in batches until the channel closes.
pub(crate) async fn run(leases: LeaseService, mut renewals: mpsc::Receiver<Renewal>) {
    let mut round = Vec::new();
    while renewals.recv_many(&mut round, RENEWALS_PER_ROUND_MAX).await > 0 {
        let ids: Vec<LeaseId> = round.iter().map(|renewal| renewal.id).collect();
        let answer = renew(&leases, ids).await;
        for (number, renewal) in round.drain(..).enumerate() {
            let renewed = match &answer {
                Ok(renewed) => renewed.get(number).copied().ok_or(RequestFailure::LeaderChanged),
                Err(failure) => Err(failure.clone()),
            };
            if renewal.reply.send(renewed).is_err() {
                tracing::trace!("lease keep-alive was cancelled by the client");
            }
        }
    }
}

async fn renew(leases: &LeaseService, ids: Vec<LeaseId>) -> Result<Vec<Renewed>, RequestFailure> {
    let ids = &ids;
    leases
        .node
        .at_leader(
            || async {
                // Only the current leader may confirm a renewal.
                leases.reads.confirm_leadership().await?;
                leases.renew_leases_as_leader(ids).await
            },
            |leader| async move {
                let term = leases.node.term_of_vote();
                let request = LeaseRenewRequest { ids: ids.iter().map(|id| id.0).collect(), term };
                let answer = leases.node.ask(leader, request).await?;

                if leases.node.term_of_vote() != term {
                    return Err(Status::aborted("the term changed while the leases were renewed"));
                }
                Ok(answer.ttl_seconds.into_iter().map(|seconds| Some(seconds).filter(|seconds| *seconds > 0)).collect())
            },
        )
        .await
}
