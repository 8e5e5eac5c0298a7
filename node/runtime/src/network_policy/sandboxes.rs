//! The addresses of the runtime's sandboxes.

use std::{collections::HashMap, net::IpAddr, time::Duration};

use xebec_node_core::policy_subjects::{Addresses, live_addresses};

use crate::runtime::{Fingerprint, Runtime, RuntimeError};

/// Time for one listing; a hung runtime must not hold up a changed policy. The next listing goes on where this one ended.
const TIMEOUT: Duration = Duration::from_secs(5);

/// By the pod's UID. A pod is inspected again only when its fingerprint has changed.
#[derive(Default)]
pub(super) struct Sandboxes(HashMap<String, (Fingerprint, Vec<IpAddr>)>);

impl Sandboxes {
    /// `None` if the runtime does not respond.
    pub(super) async fn list(&mut self, runtime: &dyn Runtime) -> Option<Addresses> {
        let listed =
            tokio::time::timeout(TIMEOUT, self.relist(runtime)).await.unwrap_or(Err(RuntimeError::TimedOut(TIMEOUT)));
        listed
            .inspect_err(
                |error| tracing::warn!(%error, "failed to list sandboxes; NetworkPolicies keep the last addresses"),
            )
            .ok()
    }

    async fn relist(&mut self, runtime: &dyn Runtime) -> Result<Addresses, RuntimeError> {
        let mut listed = Addresses::new();
        for fingerprint in runtime.relist().await? {
            let uid = fingerprint.pod.uid.clone();
            let addresses = match self.0.get(&uid) {
                Some((known, addresses)) if *known == fingerprint => addresses.clone(),
                _ => live_addresses(&runtime.observe(&uid).await?),
            };
            self.0.insert(uid.clone(), (fingerprint, addresses.clone()));
            listed.insert(uid, addresses);
        }

        self.0.retain(|uid, _| listed.contains_key(uid));
        Ok(listed)
    }
}
