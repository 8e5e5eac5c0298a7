//! Measures each volume by itself, so that one on a hung server delays neither eviction nor metrics.

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use k8s_openapi::api::core::v1::{self as core, Pod};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};
use xebec_node_core::pod;

use super::{
    Volume,
    host::{DiskUsage, FileSystem},
};

/// Time after which the previous measurement is used instead.
const DEADLINE: Duration = Duration::from_secs(2);

#[derive(Default)]
struct State {
    last: Option<Volume>,
    /// The start of the measurement in flight. There is at most one, since it may never return its thread.
    began: Option<Instant>,
}

struct Meter {
    measure: Box<dyn Fn() -> Volume + Send + Sync>,
    state: watch::Sender<State>,
}

impl Meter {
    async fn read(self: Arc<Self>) -> Option<Volume> {
        let mut began = Instant::now();
        let is_new = self.state.send_if_modified(|state| {
            let is_idle = state.began.is_none();
            began = *state.began.get_or_insert(began);
            is_idle
        });
        if is_new {
            let meter = self.clone();
            tokio::task::spawn_blocking(move || {
                meter.state.send_replace(State { last: Some((meter.measure)()), began: None })
            });
        }

        let mut state = self.state.subscribe();
        tokio::time::timeout_at(began + DEADLINE, state.wait_for(|state| state.began != Some(began))).await.ok();
        self.state.borrow().last.clone()
    }
}

/// The meters of all volumes, by pod UID and name.
#[derive(Default)]
pub(crate) struct VolumeMeters(Mutex<HashMap<String, BTreeMap<String, Arc<Meter>>>>);

impl VolumeMeters {
    pub(crate) fn add(&self, pod: &Pod, volume: &core::Volume, path: &Path) {
        if volume.host_path.is_some() {
            return;
        }
        let claim = pod::claim_name(pod, volume);
        let is_in_pod_dir = claim.is_none() && volume.csi.is_none() && volume.nfs.is_none();
        let is_ephemeral = volume.config_map.is_some()
            || volume.empty_dir.as_ref().is_some_and(|source| source.medium.as_deref().unwrap_or_default().is_empty());
        let template = Volume { name: volume.name.clone(), claim, is_ephemeral, ..Volume::default() };

        let path = path.to_owned();
        let measure = Box::new(move || {
            let file_system = FileSystem::of(&path);
            let used = if is_in_pod_dir { DiskUsage::under(&path) } else { file_system.used };
            Volume { used, file_system, ..template.clone() }
        });
        let meter = Arc::new(Meter { measure, state: watch::Sender::default() });
        self.0.lock().entry(pod::uid(pod).to_owned()).or_default().insert(volume.name.clone(), meter);
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().values().map(BTreeMap::len).sum()
    }

    pub(crate) fn remove(&self, pod_uid: &str) {
        self.0.lock().remove(pod_uid);
    }

    pub(super) async fn read(&self, pod_uid: &str) -> Vec<Volume> {
        let meters = self.0.lock().get(pod_uid).cloned().unwrap_or_default();
        join_all(meters.into_values().map(Meter::read)).await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_measurement_takes_one_thread_and_yields_the_last_value() {
        let (_release, hang) = std::sync::mpsc::channel::<()>();
        let hang = Mutex::new(hang);
        let measure = Box::new(move || {
            hang.lock().recv().unwrap_err();
            Volume::default()
        });
        let last = Some(Volume { name: "last".into(), ..Volume::default() });
        let meter = Arc::new(Meter { measure, state: watch::Sender::new(State { last, began: None }) });

        for _ in 0..3 {
            assert_eq!(meter.clone().read().await.unwrap().name, "last");
        }
        assert_eq!(Arc::strong_count(&meter), 2);
    }
}
