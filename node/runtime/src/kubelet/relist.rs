//! The pod lifecycle event generator (PLEG): containerd 1.6 has no CRI events, so all sandboxes and containers are listed about
//! once a second, and the workers of changed pods are notified.

use std::{collections::HashMap, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::Kubelet;
use crate::{metrics, runtime::Fingerprint};

/// Time between two searches for the files of orphaned pods.
const SWEEP_PERIOD: Duration = Duration::from_secs(10);
/// Between relists while a container may exit, and while none can.
const PERIOD: Duration = Duration::from_millis(1_000);
const PERIOD_IDLE: Duration = Duration::from_secs(10);

pub(super) async fn run(kubelet: Arc<Kubelet>, known: impl Fn(&str) -> Option<bool> + Send) {
    let mut before: HashMap<String, Fingerprint> = HashMap::new();
    let mut first = true;
    let mut interval = None;
    let mut sweep_due = Instant::now();

    loop {
        let idle = !kubelet.settings.containers_exit || (kubelet.workers.lock().is_empty() && before.is_empty());
        tokio::select! {
            () = kubelet.stop.cancelled() => return,
            () = tokio::time::sleep(if first { Duration::ZERO } else if idle { PERIOD_IDLE } else { PERIOD }) => {}
        }
        first = false;
        let _pass = crate::watchdog::begin_pass("relist");

        // Dropping the previous timer records the interval.
        interval.replace(metrics::RELIST_INTERVAL.start(&[]));
        let _timer = metrics::RELIST_DURATION.start(&[]);
        let found = match kubelet.settings.runtime.relist().await {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(%error, "failed to list pods in the container runtime");
                continue;
            }
        };
        let found: HashMap<String, Fingerprint> = found.into_iter().map(|pod| (pod.pod.uid.clone(), pod)).collect();

        // Changed pods wake their workers; orphans get a worker that stops them.
        for (uid, fingerprint) in &found {
            let changed = before.get(uid) != Some(fingerprint);
            if changed && kubelet.wake(uid) {
                continue;
            }
            if !kubelet.workers.lock().contains_key(uid) && known(uid) == Some(false) {
                kubelet.adopt(&fingerprint.pod);
            }
        }
        for uid in before.keys().filter(|uid| !found.contains_key(*uid)) {
            kubelet.wake(uid);
        }

        if let Some(devices) = &kubelet.settings.device_plugins {
            // A pod that was deleted while the agent was away, and that the runtime has lost too, gets no worker.
            devices.release(|uid| {
                known(uid) == Some(false) && !found.contains_key(uid) && !kubelet.workers.lock().contains_key(uid)
            });
        }

        if Instant::now() >= sweep_due {
            sweep_due = Instant::now() + SWEEP_PERIOD;
            let with_claims = kubelet.settings.dynamic_resources.iter().flat_map(|resources| resources.users());
            let with_cgroups = kubelet.cgroups().into_iter().flat_map(|cgroups| cgroups.unremoved());
            let with_state = kubelet.pods_on_disk().into_iter().chain(with_claims).chain(with_cgroups);
            for uid in with_state.filter(|uid| !kubelet.has_worker(uid) && known(uid) == Some(false)) {
                kubelet.adopt_uid(uid);
            }
        }

        before = found;
    }
}
