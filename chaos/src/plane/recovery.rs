//! How long things take to recover: a master to catch up, a lost node's pods to run elsewhere.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::history::{Event, Measure};

use super::{InformerCaches, target::Target};
use crate::{
    api::{ApiClient, Outcome},
    etcd::{Etcd, unsigned},
    faults::LOST_NODE,
    run::Recorder,
};

/// Between looks: the resolution of the figures.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A master that does not answer for so long is away.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(400);
/// Time after which waiting for a lost node's pods stops; it is recorded as the result.
const ELSEWHERE_MAX: Duration = Duration::from_secs(40);

/// Measures until `stop`.
pub fn measure_recovery(
    target: &Target,
    world: &Arc<InformerCaches>,
    recorder: &Arc<Recorder>,
    stop: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    let highest = Arc::new(AtomicU64::new(0));
    for (etcd, (name, api)) in target.stores().iter().zip(target.apis()) {
        let master = Master { name: name.clone(), etcd: etcd.clone(), api: api.clone(), highest: Arc::clone(&highest) };
        let recorder = Arc::clone(recorder);
        let stop = stop.clone();
        tasks.spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = master.follow(&recorder) => {}
            }
        });
    }

    let world = Arc::clone(world);
    let recorder = Arc::clone(recorder);
    let stop = stop.clone();
    tasks.spawn(async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = follow_nodes(&world, &recorder) => {}
        }
    });
}

fn measured(recorder: &Recorder, name: &str, fault: u64, since: u64, detail: String) {
    let time = recorder.now();
    let took = time.saturating_sub(since);
    recorder.record(&Event::Measure(Measure { time, name: name.to_owned(), fault, took, detail }));
}

struct Master {
    name: String,
    etcd: Etcd,
    api: ApiClient,
    /// The highest revision that any master has shown.
    highest: Arc<AtomicU64>,
}

impl Master {
    /// Measures each recovery: from the end of a fault on this master until it has the revision that the others had then and
    /// its API server is ready.
    async fn follow(&self, recorder: &Recorder) {
        let mut taken_by = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let revision = self.revision().await;
            self.highest.fetch_max(revision.unwrap_or(0), Ordering::Relaxed);
            if revision.is_none() {
                taken_by = self.own_fault(recorder).or(taken_by);
            }

            if let Some((fault, healed)) = taken_by.and_then(|fault| Some((fault, recorder.healed_at(fault)?))) {
                taken_by = None;
                self.catch_up(recorder, fault, healed).await;
            }
        }
    }

    async fn catch_up(&self, recorder: &Recorder, fault: u64, healed: u64) {
        let wanted = self.highest.load(Ordering::Relaxed);
        loop {
            let ready =
                matches!(tokio::time::timeout(RESPONSE_TIMEOUT, self.api.get("/readyz")).await, Ok(Outcome::Done(_)));

            // Only a newer fault on this master restarts the measurement. Dropping it for other faults would hide the
            // slowest recoveries.
            if self.own_fault(recorder).is_some_and(|own| own > fault) {
                let detail = format!("{}, and not even then", self.name);
                return measured(recorder, "catch-up", fault, healed, detail);
            }
            if ready && self.revision().await.is_some_and(|revision| revision >= wanted) {
                return measured(recorder, "catch-up", fault, healed, self.name.clone());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The latest fault under way that names it.
    fn own_fault(&self, recorder: &Recorder) -> Option<u64> {
        let active = recorder.active_faults();
        active.iter().rfind(|fault| names(&fault.detail, &self.name)).map(|fault| fault.id)
    }

    async fn revision(&self) -> Option<u64> {
        let status = tokio::time::timeout(RESPONSE_TIMEOUT, self.etcd.status()).await.ok()?.ok()?;
        let header = status.header?;
        // A member without a leader serves no requests.
        (status.leader != 0).then_some(unsigned(header.revision))
    }
}

/// Whether a fault's detail names a host.
fn names(detail: &str, host: &str) -> bool {
    detail.split(|letter: char| !letter.is_ascii_alphanumeric()).any(|word| word == host)
}

/// Measures each lost node: until no Deployment's pod is left on it and each Deployment has since reached its replica count.
/// Deployments change constantly, so they may never all be complete at once.
async fn follow_nodes(world: &InformerCaches, recorder: &Recorder) {
    let mut seen = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let active = recorder.active_faults();
        let Some(fault) = active.iter().find(|fault| fault.name == LOST_NODE && fault.id > seen) else { continue };
        seen = fault.id;

        let host = fault.detail.split(' ').next().unwrap_or_default().to_owned();
        if world.owned_pods_on(&host) == 0 {
            continue;
        }

        let moved = async {
            while world.owned_pods_on(&host) > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let mut short = world.short_of_pods();
            while !short.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
                let now = world.short_of_pods();
                short.retain(|deployment| now.contains(deployment));
            }
        };

        let detail = match tokio::time::timeout(ELSEWHERE_MAX, moved).await {
            Ok(()) => host.clone(),
            Err(_) => format!("{host}, and not even then"),
        };
        measured(recorder, "elsewhere", fault.id, fault.time, detail);
    }
}
