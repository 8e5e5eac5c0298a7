//! The Lease service.

use std::{
    hash::{BuildHasher, RandomState},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use futures::{Stream, StreamExt};
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status, Streaming};
use xebec_proto::etcdserverpb::{self as pb, lease_server::Lease};
use xebec_store_core::{
    ClusterTime, Command, LeaseGrant, LeaseId, LeaseRevoke, ReadView, RequestError, Response as Outcome,
    auth::permit_lease_sight,
};
use xebec_store_raft::{ELECTION_MILLIS_DEFAULT, HEARTBEAT_MILLIS_DEFAULT};

use crate::{
    auth::{Credentials, Demand, permit},
    context::Context,
    metered,
    response_budget::holding,
    status::IntoStatus,
};

/// Bytes a lease takes on disk.
const LEASE_BYTES: usize = 64;
/// Budgeted bytes per listed lease, or per listed key on top of its length, including the encoded copy.
const LISTED_BYTES: usize = 32;
/// Maximum attempts to find an unused lease ID.
const ID_ATTEMPTS_MAX: u64 = 8;
/// Maximum in-flight keep-alives per stream. Responses keep their order.
const RENEWALS_AHEAD_MAX: usize = 256;
/// Poll interval and timeout of the wait for an expired lease's keys to be deleted.
const END_LOOK_INTERVAL: Duration = Duration::from_millis(50);
const END_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) struct LeaseService(pub Context);

/// etcd's minimum TTL with its default timings of 100 ms and 1 s.
const ETCDS_TTL_SECONDS_MIN: i64 = 2;

/// The minimum TTL: one and a half election timeouts, rounded up to seconds. Computed in whole heartbeats and truncated
/// twice, as in etcd (`server/embed/config.go`, `ElectionTicks`; `server/etcdserver/server.go`, `minTTL`).
///
/// With default timings it equals etcd's default, although this store's election timeout is shorter.
fn ttl_seconds_min(heartbeat_interval: Duration, election_timeout: Duration) -> i64 {
    let is_left_alone = heartbeat_interval.as_millis() == u128::from(HEARTBEAT_MILLIS_DEFAULT)
        && election_timeout.as_millis() == u128::from(ELECTION_MILLIS_DEFAULT);
    if is_left_alone {
        return ETCDS_TTL_SECONDS_MIN;
    }
    let heartbeat_millis = heartbeat_interval.as_millis().max(1);
    let election_heartbeats = election_timeout.as_millis() / heartbeat_millis;
    let millis = election_heartbeats * 3 / 2 * heartbeat_millis;
    i64::try_from(millis.div_ceil(1_000)).unwrap_or(i64::MAX)
}

/// Renews a lease and returns its TTL, or 0 if it does not exist. For an expired lease it waits until the keys are
/// deleted (etcd `lessor.Renew`), so that a client that registers again finds them gone.
async fn renew(context: &Context, id: LeaseId) -> Result<i64, Status> {
    let deadline = Instant::now() + END_WAIT_MAX;
    loop {
        if let Some(ttl) = context.member.renew_lease(id).await.map_err(IntoStatus::into_status)? {
            return Ok(ttl);
        }
        let is_gone = context.view(false).await?.lease(id).map_err(IntoStatus::into_status)?.is_none();
        if is_gone || Instant::now() >= deadline {
            return Ok(0);
        }
        sleep(END_LOOK_INTERVAL).await;
    }
}

/// A positive id that is most likely free.
fn random_id(attempt: u64) -> LeaseId {
    let id = RandomState::new().hash_one(attempt) >> 1;
    LeaseId(i64::try_from(id.max(1)).unwrap_or(1))
}

#[tonic::async_trait]
impl Lease for LeaseService {
    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        self.0.check_leader(request.metadata())?;
        self.0.check_health()?;
        self.0.authorize(&Credentials::of(&request), Demand::Known).await?;

        let request = request.into_inner();
        // A TTL that is too large is rejected at apply time: as in etcd, alarms take precedence.
        let limits = &self.0.limits;
        let ttl_seconds = request.ttl.max(ttl_seconds_min(limits.heartbeat_interval, limits.election_timeout));
        self.0.check_quota(LEASE_BYTES).await?;

        for attempt in 0..ID_ATTEMPTS_MAX {
            let id = if request.id == 0 { random_id(attempt) } else { LeaseId(request.id) };
            // The leader stamps the time.
            let command = Command::LeaseGrant(LeaseGrant { id, ttl_seconds, now: ClusterTime::default() });
            let outcome = self.0.outcome(command).await?;
            match outcome {
                Err(RequestError::LeaseExists) if request.id == 0 => {}
                Err(refusal) => return Err(refusal.into_status()),
                Ok(Outcome::LeaseGrant(granted)) => {
                    self.0.metrics.lease_ttls.observe(granted.ttl_seconds.unsigned_abs());
                    return Ok(Response::new(pb::LeaseGrantResponse {
                        header: Some(self.0.header(granted.revision)),
                        id: granted.id.0,
                        ttl: granted.ttl_seconds,
                        error: String::new(),
                    }));
                }
                Ok(_) => return Err(Status::internal("etcdserver: internal error")),
            }
        }

        Err(RequestError::LeaseExists.into_status())
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        self.0.check_leader(request.metadata())?;
        let credentials = Credentials::of(&request);
        let command = Command::LeaseRevoke(LeaseRevoke { ids: vec![LeaseId(request.get_ref().id)] });
        let Outcome::LeaseRevoke(revoked) = self.0.propose_as(&credentials, command).await? else {
            return Err(Status::internal("etcdserver: internal error"));
        };
        Ok(Response::new(pb::LeaseRevokeResponse { header: Some(self.0.header(revoked.revision)) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        self.0.check_leader(request.metadata())?;
        let context = self.0.clone();
        let stopped = self.0.member.stopped().clone();
        let credentials = Arc::new(Credentials::of(&request));

        let answers = request.into_inner().map(move |request| {
            let context = context.clone();
            let credentials = credentials.clone();
            async move {
                let id = request?.id;
                context.authorize_renewal(&credentials, LeaseId(id)).await?;
                // Read before the renewal, so that the response never shows a lease alive at a revision after its
                // expiry.
                let revision = context.member.keyspace().view().current_revision();
                let ttl = renew(&context, LeaseId(id)).await?;
                Ok(pb::LeaseKeepAliveResponse { header: Some(context.header(revision)), id, ttl })
            }
        });

        // Clients keep all their leases alive on one stream. Sequential renewals would each wait for their own quorum
        // round.
        let answers = answers.buffered(RENEWALS_AHEAD_MAX);

        // Clients never close this stream, so a stopping server must.
        Ok(self.0.with_latencies(Box::pin(answers.take_until(stopped.cancelled_owned()))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        self.0.check_leader(request.metadata())?;
        let credentials = Credentials::of(&request);
        let request = request.into_inner();
        let id = LeaseId(request.id);
        self.0.authorize(&credentials, Demand::Known).await?;

        let life = self.0.member.lease_ttl(id).await.map_err(IntoStatus::into_status)?;
        let (view, caller) = self.0.view_as(&credentials, !request.keys).await?;
        if request.keys {
            permit_lease_sight(&*view, &caller, id)
                .map_err(IntoStatus::into_status)?
                .map_err(IntoStatus::into_status)?;
        }

        let mut response = pb::LeaseTimeToLiveResponse {
            header: Some(self.0.header(view.current_revision())),
            id: request.id,
            ttl: -1,
            ..Default::default()
        };
        if let Some(life) = life {
            response.ttl = life.left_seconds;
            response.granted_ttl = life.granted_seconds;
            if request.keys {
                response.keys = view.lease_keys(id).map_err(IntoStatus::into_status)?;
            }
        }

        let bytes = response.keys.iter().map(|key| key.len() + LISTED_BYTES).sum();
        let share = metered::reserve(&self.0, bytes).await?;
        Ok(holding(share, response))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        self.0.check_leader(request.metadata())?;
        let (view, caller) = self.0.view_as(&Credentials::of(&request), false).await?;
        permit(&view, &caller, Demand::Known)?;

        let leases = view.leases().map_err(IntoStatus::into_status)?;
        if view.auth().is_enabled() && view.auth().permit_admin(&caller).is_err() {
            for lease in &leases {
                let permitted = permit_lease_sight(&*view, &caller, lease.id).map_err(IntoStatus::into_status)?;
                permitted.map_err(IntoStatus::into_status)?;
            }
        }

        let share = metered::reserve(&self.0, leases.len() * LISTED_BYTES).await?;
        let response = pb::LeaseLeasesResponse {
            header: Some(self.0.header(view.current_revision())),
            leases: leases.into_iter().map(|lease| pb::LeaseStatus { id: lease.id.0 }).collect(),
        };
        Ok(holding(share, response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_ttl_is_one_and_a_half_election_timeouts_in_whole_heartbeats_rounded_up() {
        let seconds =
            |heartbeat, election| ttl_seconds_min(Duration::from_millis(heartbeat), Duration::from_millis(election));
        assert_eq!((seconds(100, 400), seconds(100, 1_000), seconds(1_000, 10_000)), (1, 2, 15));
        assert_eq!(seconds(HEARTBEAT_MILLIS_DEFAULT, ELECTION_MILLIS_DEFAULT), seconds(100, 1_000));
        // Ten heartbeats and a half, of which ten count.
        assert_eq!(seconds(200, 1_400), 2);
        // Five heartbeats and 499 milliseconds, and then seven and a half.
        assert_eq!(seconds(500, 2_999), 4);
    }

    #[test]
    fn ids_that_the_server_chooses_are_positive() {
        assert!((0..ID_ATTEMPTS_MAX).all(|attempt| random_id(attempt).0 > 0));
    }
}
