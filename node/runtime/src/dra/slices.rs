//! Deletes the ResourceSlices of drivers that have left the node, so that no pod is scheduled for devices that nothing prepares.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::api::resource::v1::ResourceSlice;
use kube::api::{Api, DeleteParams, ListParams};
use tokio::time::Instant;
use xebec_client::error_text::with_causes;

use super::DynamicResources;

/// Time for a driver to come back, as after an update; upstream's `wipingDelay`.
pub(super) const ABSENCE_MAX: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until it is dropped.
pub(crate) async fn wipe_abandoned_slices(resources: Arc<DynamicResources>, node: String) {
    let mut wiper = Wiper::new(resources, &node);
    loop {
        if let Err(error) = wiper.check(Instant::now()).await {
            tracing::warn!(
                error = with_causes(&error),
                "failed to delete the ResourceSlices of absent drivers; retrying"
            );
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

enum Presence {
    SeenAt(Instant),
    Wiped,
}

pub(super) struct Wiper {
    resources: Arc<DynamicResources>,
    on_node: String,
    drivers: BTreeMap<String, Presence>,
    has_listed: bool,
}

impl Wiper {
    pub(super) fn new(resources: Arc<DynamicResources>, node: &str) -> Self {
        Self { resources, on_node: format!("spec.nodeName={node}"), drivers: BTreeMap::new(), has_listed: false }
    }

    pub(super) async fn check(&mut self, now: Instant) -> Result<(), kube::Error> {
        let slices = Api::<ResourceSlice>::all(self.resources.client.clone());

        // A driver may have been removed while the agent was away.
        if !self.has_listed {
            let listed = slices.list(&ListParams::default().fields(&self.on_node)).await?;
            self.drivers.extend(listed.into_iter().map(|slice| (slice.spec.driver, Presence::SeenAt(now))));
            self.has_listed = true;
        }

        let registered = self.resources.drivers.names();
        self.drivers.retain(|name, presence| registered.contains(name) || matches!(presence, Presence::SeenAt(_)));
        for name in registered {
            if !self.drivers.contains_key(&name) || self.resources.drivers.find(&name).await.is_ok() {
                self.drivers.insert(name, Presence::SeenAt(now));
            }
        }

        for (driver, presence) in &mut self.drivers {
            if matches!(presence, Presence::SeenAt(seen) if now - *seen >= ABSENCE_MAX) {
                let own = ListParams::default().fields(&format!("{},spec.driver={driver}", self.on_node));
                slices.delete_collection(&DeleteParams::default(), &own).await?;
                tracing::info!(driver, "deleted the ResourceSlices of an absent DRA driver");
                *presence = Presence::Wiped;
            }
        }
        Ok(())
    }
}
