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
use xebec_client::{failure, internal::with_causes, jitter};

use super::{JITTER, NodeUpdater, RETRY};

/// Namespace of heartbeats.
const LEASES: &str = "kube-node-lease";

/// The time between two renewals of a Lease that lasts this long.
pub(crate) fn heartbeat_period(lease_seconds: u32) -> Duration {
    Duration::from_secs(lease_seconds.into()) / 4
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
            tokio::time::sleep(jitter(if failing { RETRY.min(period) } else { period }, JITTER)).await;
        }
    }

    async fn renew(&self, client: kube::Client) -> Result<(), kube::Error> {
        let api = Api::<Lease>::namespaced(client.clone(), LEASES);
        let now = MicroTime(Timestamp::now());
        let patch = json!({"spec": {"renewTime": now, "holderIdentity": self.config.name,
            "leaseDurationSeconds": self.config.lease_seconds}});
        match api.patch(&self.config.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if failure::is_not_found(&error) => {}
            outcome => return outcome.map(drop),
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
