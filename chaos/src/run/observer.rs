//! Tracks the store's leader by polling each member's status.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio_util::sync::CancellationToken;
use xebec_chaos_core::history::{Event, Leadership};

use super::Recorder;
use crate::etcd::Etcd;

/// Polling interval per member.
const PAUSE: Duration = Duration::from_millis(100);
/// Timeout of a Status RPC.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Sentinel for "unknown".
const UNKNOWN: usize = usize::MAX;

/// The latest known leader.
#[derive(Clone, Debug)]
pub(super) struct Leader(Arc<AtomicUsize>);

impl Leader {
    /// Its index among the members.
    pub(super) fn index(&self) -> Option<usize> {
        Some(self.0.load(Ordering::Relaxed)).filter(|index| *index != UNKNOWN)
    }
}

/// Polls every member's status, records leader changes, and remembers the leader of the highest term.
pub(super) fn observe(
    members: &Arc<Vec<Etcd>>,
    names: &[String],
    recorder: &Arc<Recorder>,
    stop: &CancellationToken,
    tasks: &mut tokio::task::JoinSet<()>,
) -> Leader {
    let leader = Leader(Arc::new(AtomicUsize::new(UNKNOWN)));
    let ids: Arc<std::sync::Mutex<HashMap<u64, usize>>> = Arc::default();
    let term: Arc<std::sync::atomic::AtomicU64> = Arc::default();

    for (index, observer) in names.iter().cloned().enumerate() {
        let members = Arc::clone(members);
        let names = names.to_vec();
        let recorder = Arc::clone(recorder);
        let stop = stop.clone();
        let leader = leader.clone();
        let ids = Arc::clone(&ids);
        let highest = Arc::clone(&term);

        tasks.spawn(async move {
            let mut said = None;
            while !stop.is_cancelled() {
                let status = tokio::time::timeout(TIMEOUT, members[index].status()).await;
                let (named, term) = match status {
                    Ok(Ok(status)) => {
                        let mut ids = ids.lock().expect("no observer panics with it");
                        ids.extend(status.header.map(|header| (header.member_id, index)));
                        (ids.get(&status.leader).copied(), status.raft_term)
                    }
                    _ => (None, 0),
                };

                if let Some(named) = named
                    && highest.fetch_max(term, Ordering::Relaxed) <= term
                {
                    leader.0.store(named, Ordering::Relaxed);
                }

                if said != Some((named, term)) {
                    said = Some((named, term));
                    let time = recorder.now();
                    let observer = observer.clone();
                    let leader = named.map(|named| names[named].clone());
                    recorder.record(&Event::Leader(Leadership { time, observer, leader, term }));
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
    }
    leader
}
