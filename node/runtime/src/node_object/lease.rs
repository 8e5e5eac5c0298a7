//! The Node's heartbeat: a Lease that is renewed four times in its duration.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        coordination::v1::{Lease, LeaseSpec},
        core::v1::Node,
    },
    apimachinery::pkg::apis::meta::v1::{MicroTime, OwnerReference},
};
use kube::api::{Api, ObjectMeta, Patch, PatchParams, PostParams};
use serde_json::json;
use xebec_client::{error_text::with_causes, failure, jitter, write_undecoded};

use super::{JITTER, NodeUpdater, RETRY};

/// Namespace of heartbeats.
const LEASES: &str = "kube-node-lease";
/// Renewals use only every second tick of the API server: each tick with any costs the store a few log entries.
const TICK_SECONDS: u64 = 2;
/// How long before its tick a renewal is sent.
const TICK_LEAD: Duration = Duration::from_millis(30);
/// A shorter pause is not aligned: with clocks that differ, the renewal may wait another second at the server.
const ALIGNED_PAUSE_MIN: Duration = Duration::from_secs(8);

/// The time between two renewals of a Lease that lasts this long.
pub(crate) fn heartbeat_period(lease_seconds: u32) -> Duration {
    Duration::from_secs(lease_seconds.into()) / 4
}

/// Extends a pause until just before a tick, for which the API server would hold the renewal anyway (ADR 0112). Those of many
/// nodes then wake it once.
fn aligned(pause: Duration, now: Timestamp) -> Duration {
    if pause < ALIGNED_PAUSE_MIN {
        return pause;
    }

    let arrival = now.as_duration().unsigned_abs() + pause + TICK_LEAD;
    pause + (Duration::from_secs((arrival.as_secs() + 1).next_multiple_of(TICK_SECONDS)) - arrival)
}

impl NodeUpdater {
    pub(super) async fn keep_lease(&self) {
        let period = heartbeat_period(self.config.lease_seconds);
        let mut failing = false;
        loop {
            let outcome = self.client.send(|client| self.renew(client)).await;
            match &outcome {
                Ok(()) if failing => tracing::info!(node = self.config.name, "node lease renewed again"),
                Err(error) if !failing => {
                    tracing::warn!(
                        node = self.config.name,
                        error = with_causes(error),
                        "failed to renew the node lease"
                    )
                }
                _ => {}
            }

            failing = outcome.is_err();
            if !failing {
                self.config.view.record_renewal();
            }
            let pause = jitter(if failing { RETRY.min(period) } else { period }, JITTER);
            tokio::time::sleep(aligned(pause, Timestamp::now())).await;
        }
    }

    async fn renew(&self, client: kube::Client) -> Result<(), kube::Error> {
        let api = Api::<Lease>::namespaced(client.clone(), LEASES);
        let now = MicroTime(Timestamp::now());
        let patch = json!({"spec": {"renewTime": now, "holderIdentity": self.config.name,
            "leaseDurationSeconds": self.config.lease_seconds}});
        let leases = kube::core::Request::new(api.resource_url());
        let request = leases.patch(&self.config.name, &PatchParams::default(), &Patch::Merge(patch));
        match write_undecoded(&client, request.map_err(kube::Error::BuildRequest)?).await {
            Err(error) if failure::is_not_found(&error) => {}
            outcome => return outcome.map(|response| self.note_reported_release(response.headers())),
        }

        // The Node owns its Lease, so that both are deleted together.
        let node = Api::<Node>::all(client).get(&self.config.name).await?;
        let lease = Lease {
            metadata: ObjectMeta {
                name: Some(self.config.name.clone()),
                namespace: Some(LEASES.into()),
                owner_references: Some(vec![OwnerReference {
                    api_version: "v1".into(),
                    kind: "Node".into(),
                    name: self.config.name.clone(),
                    uid: node.metadata.uid.unwrap_or_default(),
                    ..Default::default()
                }]),
                ..Default::default()
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(self.config.name.clone()),
                lease_duration_seconds: i32::try_from(self.config.lease_seconds).ok(),
                renew_time: Some(now),
                ..Default::default()
            }),
        };
        api.create(&PostParams::default(), &lease).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_pause_ends_just_before_a_tick() {
        let now = Timestamp::from_millisecond(100_020).unwrap();
        for (pause, expected) in [(9_000, 9_950), (9_940, 9_950), (9_960, 11_950), (500, 500)] {
            assert_eq!(aligned(Duration::from_millis(pause), now), Duration::from_millis(expected));
        }
    }
}
