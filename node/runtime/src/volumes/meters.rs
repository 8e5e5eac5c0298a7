//! Measures each volume by itself, so that one on a hung server delays neither eviction nor metrics.

use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use k8s_openapi::api::core::v1::{self as core, Pod};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};
use xebec_node_core::pod;

use super::csi::DriverStats;
use crate::stats::{
    Volume,
    host::{DiskUsage, FileSystem},
};

/// Time after which the previous measurement is used instead.
const DEADLINE: Duration = Duration::from_secs(2);
/// The longest time for which a measurement is reused (upstream's `volumeStatsAggPeriod`).
const REUSE_MAX: Duration = Duration::from_secs(60);
/// A measurement is reused for this many times as long as it took: a small volume's is current, and a large one is seldom walked.
const REUSE_FACTOR: u32 = 100;

#[derive(Default)]
struct State {
    last: Option<Volume>,
    /// The start of the measurement in flight. There is at most one, since it may never return its thread.
    began: Option<Instant>,
    reused_until: Option<Instant>,
}

type Measure = Box<dyn Fn() -> BoxFuture<'static, Option<Volume>> + Send + Sync>;

struct Meter {
    measure: Measure,
    reuse_min: Duration,
    state: watch::Sender<State>,
}

impl Meter {
    async fn read(self: Arc<Self>) -> Option<Volume> {
        let mut began = Instant::now();
        if self.state.borrow().reused_until.is_some_and(|until| began < until) {
            return self.state.borrow().last.clone();
        }

        let is_new = self.state.send_if_modified(|state| {
            let is_idle = state.began.is_none();
            began = *state.began.get_or_insert(began);
            is_idle
        });
        if is_new {
            let meter = self.clone();
            tokio::spawn(async move {
                let last = (meter.measure)().await;
                let reuse = (began.elapsed() * REUSE_FACTOR).clamp(meter.reuse_min, REUSE_MAX);
                meter.state.send_replace(State { last, began: None, reused_until: Some(Instant::now() + reuse) });
            });
        }

        let mut state = self.state.subscribe();
        tokio::time::timeout_at(began + DEADLINE, state.wait_for(|state| state.began != Some(began))).await.ok();
        self.state.borrow().last.clone()
    }
}

fn by_driver(driver: DriverStats, template: Volume) -> Measure {
    Box::new(move || {
        let driver = driver.clone();
        let template = template.clone();
        Box::pin(async move {
            let warn = |error: &_| tracing::warn!(volume = template.name, %error, "failed to measure a volume");
            let file_system = driver.measure().await.inspect_err(warn).ok()?;
            Some(Volume { used: file_system.used, file_system, ..template })
        })
    })
}

fn on_host(path: PathBuf, is_in_pod_dir: bool, template: Volume) -> Measure {
    let measure = move || {
        let file_system = FileSystem::of(&path);
        let used = if is_in_pod_dir { DiskUsage::under(&path) } else { file_system.used };
        Volume { used, file_system, ..template }
    };
    Box::new(move || tokio::task::spawn_blocking(measure.clone()).map(Result::ok).boxed())
}

/// The meters of all volumes, by pod UID and name.
#[derive(Default)]
pub(crate) struct VolumeMeters(Mutex<HashMap<String, BTreeMap<String, Arc<Meter>>>>);

impl VolumeMeters {
    pub(crate) fn add(&self, pod: &Pod, volume: &core::Volume, path: &Path, driver: Option<DriverStats>) {
        if volume.host_path.is_some() {
            return;
        }
        let claim = pod::claim_name(pod, volume);
        let is_in_pod_dir = claim.is_none() && volume.csi.is_none() && volume.nfs.is_none();
        let is_ephemeral = volume.config_map.is_some()
            || volume.empty_dir.as_ref().is_some_and(|source| source.medium.as_deref().unwrap_or_default().is_empty());
        let template = Volume { name: volume.name.clone(), claim, is_ephemeral, ..Volume::default() };

        let (measure, reuse_min) = match driver {
            Some(driver) => (by_driver(driver, template), REUSE_MAX),
            None => (on_host(path.to_owned(), is_in_pod_dir, template), Duration::ZERO),
        };
        let meter = Arc::new(Meter { measure, reuse_min, state: watch::Sender::default() });
        self.0.lock().entry(pod::uid(pod).to_owned()).or_default().insert(volume.name.clone(), meter);
    }

    /// Makes the next reading of each volume on this host a new one: by an old figure, the wrong pod could be evicted.
    pub(crate) fn expire(&self) {
        for meter in self.0.lock().values().flat_map(BTreeMap::values).filter(|meter| meter.reuse_min.is_zero()) {
            meter.state.send_modify(|state| state.reused_until = None);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().values().map(BTreeMap::len).sum()
    }

    pub(crate) fn remove(&self, pod_uid: &str) {
        self.0.lock().remove(pod_uid);
    }

    pub(crate) async fn read(&self, pod_uid: &str) -> Vec<Volume> {
        let meters = self.0.lock().get(pod_uid).cloned().unwrap_or_default();
        join_all(meters.into_values().map(Meter::read)).await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hung_measurement_is_not_repeated_and_yields_the_last_value() {
        let measure: Measure = Box::new(|| std::future::pending().boxed());
        let last = Some(Volume { name: "last".into(), ..Volume::default() });
        let state = watch::Sender::new(State { last, ..State::default() });
        let meter = Arc::new(Meter { measure, reuse_min: Duration::ZERO, state });

        for _ in 0..3 {
            assert_eq!(meter.clone().read().await.unwrap().name, "last");
        }
        assert_eq!(Arc::strong_count(&meter), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_measurement_is_reused_for_a_minute() {
        const TAKES: Duration = Duration::from_secs(1);
        let measure: Measure = Box::new(|| tokio::time::advance(TAKES).map(|()| Some(Volume::default())).boxed());
        let meter = Arc::new(Meter { measure, reuse_min: Duration::ZERO, state: watch::Sender::default() });

        for expected in [TAKES, Duration::ZERO, TAKES] {
            let began = Instant::now();
            meter.clone().read().await.unwrap();
            assert_eq!(began.elapsed(), expected);
            tokio::time::advance(REUSE_MAX / 2).await;
        }
    }
}
