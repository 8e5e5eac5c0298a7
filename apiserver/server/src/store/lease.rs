//! Leases: presence of a master, leadership of a client.

use super::StoreError;
use super::attempt::within_timeout;
use super::client::{Store, refusal};
use std::time::Duration;
use tonic::Status;
use xebec_proto::Latencies;
use xebec_proto::etcdserverpb::lease_client::LeaseClient;
use xebec_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest};

/// A renewal that takes this share of the tolerated silence sends later requests to the next endpoint, in time to keep a
/// leadership.
const RENEWAL_SLOW_PART: u32 = 3;

/// A granted lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseHold {
    /// Its ID.
    pub id: i64,
    /// Its granted TTL, in seconds.
    pub ttl_seconds: i64,
}

impl Store {
    /// Grants a lease; tried at every endpoint once.
    pub async fn lease_grant(&self, ttl_seconds: i64) -> Result<LeaseHold, StoreError> {
        let mut last = StoreError::Unavailable("no endpoint".into());
        for _ in 0..self.endpoints.len() {
            let (index, channel) = self.channel();
            let request = LeaseGrantRequest { ttl: ttl_seconds, ..Default::default() };
            let mut client = LeaseClient::new(channel);
            match within_timeout(self.timeouts.attempt(), request, |request| client.lease_grant(request)).await {
                Ok(granted) => return Ok(LeaseHold { id: granted.id, ttl_seconds: granted.ttl }),
                Err(status) => {
                    if let Some(error) = refusal(&status) {
                        return Err(error);
                    }
                    self.turn_from(index);
                    last = StoreError::Unavailable(status.message().to_owned());
                }
            }
        }
        Err(last)
    }

    /// Renews a lease once; `false`: it does not exist any more.
    pub async fn lease_renew(&self, id: i64, timeout: Duration) -> Result<bool, StoreError> {
        let (index, channel) = self.channel();
        let renewal = async {
            let request = futures::stream::iter([LeaseKeepAliveRequest { id }]);
            let response = LeaseClient::new(channel).lease_keep_alive(request).await?;
            self.observe(index, Latencies::read(response.metadata()).as_ref());

            let answer = response.into_inner().message().await?;
            Ok::<_, Status>(answer.is_some_and(|answer| answer.ttl > 0))
        };

        let answer = async {
            let mut renewal = std::pin::pin!(renewal);
            if let Ok(answer) = tokio::time::timeout(self.timeouts.silence() / RENEWAL_SLOW_PART, &mut renewal).await {
                return answer;
            }
            self.turn_from(index);
            renewal.await
        };

        let status = match tokio::time::timeout(timeout, answer).await {
            Ok(Ok(alive)) => return Ok(alive),
            Ok(Err(status)) => status,
            Err(_) => Status::deadline_exceeded("request timed out"),
        };

        self.turn_from(index);
        Err(StoreError::Unavailable(status.message().to_owned()))
    }

    /// The time for which a lease has certainly not been renewed, in whole seconds; `None` if it does not exist. A new leader of
    /// the store counts from its own election.
    pub async fn lease_age(&self, id: i64) -> Result<Option<Duration>, StoreError> {
        let mut client = LeaseClient::new(self.channel().1);
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let response =
            within_timeout(self.timeouts.attempt(), request, |request| client.lease_time_to_live(request)).await;
        let lease = response.map_err(|status| StoreError::Unavailable(status.message().to_owned()))?;

        // The time to live is rounded down.
        let seconds = u64::try_from(lease.granted_ttl - lease.ttl - 1).unwrap_or(0);
        Ok((lease.ttl >= 0).then(|| Duration::from_secs(seconds)))
    }

    /// Revokes a lease and so deletes its keys; a lease already gone is fine.
    pub async fn lease_revoke(&self, id: i64) -> Result<(), StoreError> {
        let (index, channel) = self.channel();
        let mut client = LeaseClient::new(channel);
        match within_timeout(self.timeouts.attempt(), LeaseRevokeRequest { id }, |request| client.lease_revoke(request))
            .await
        {
            Ok(_) => Ok(()),
            Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
            Err(status) => {
                self.turn_from(index);
                Err(StoreError::Ambiguous(status.message().to_owned()))
            }
        }
    }
}
