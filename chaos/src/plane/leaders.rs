//! The scheduler's and the controllers' leaders, from their Leases.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::history::{Event, Leadership};

use super::InformerCaches;
use crate::run::Recorder;

/// Sentinel for "unknown".
const UNKNOWN: usize = usize::MAX;
/// The Leases that mirror leaderships, and in a word what they lead.
const LEASES: [(&str, &str); 2] = [("kube-scheduler", "scheduler"), ("kube-controller-manager", "controllers")];

/// The latest known leaders of the control loops, by their hosts' indexes.
#[derive(Clone, Debug)]
pub struct Loops(Arc<[AtomicUsize; 2]>);

impl Loops {
    /// Where the scheduler leads.
    pub fn scheduler(&self) -> Option<usize> {
        self.leader(0)
    }

    /// Where the controllers lead.
    pub fn controllers(&self) -> Option<usize> {
        self.leader(1)
    }

    fn leader(&self, which: usize) -> Option<usize> {
        Some(self.0[which].load(Ordering::Relaxed)).filter(|index| *index != UNKNOWN)
    }
}

/// Follows the Leases in the informers' caches, and records every change of leader. Ends with `stop`.
pub fn observe_loops(
    world: &Arc<InformerCaches>,
    names: &[String],
    recorder: &Arc<Recorder>,
    stop: &CancellationToken,
    tasks: &mut JoinSet<()>,
) -> Loops {
    let loops = Loops(Arc::new([AtomicUsize::new(UNKNOWN), AtomicUsize::new(UNKNOWN)]));
    for (which, (lease, leads)) in LEASES.into_iter().enumerate() {
        let world = Arc::clone(world);
        let names = names.to_vec();
        let recorder = Arc::clone(recorder);
        let loops = loops.clone();
        let stop = stop.clone();

        tasks.spawn(async move {
            let object = format!("leases/kube-system/{lease}");
            let mut known = String::new();
            let mut terms = 0;
            loop {
                tokio::select! {
                    fresh = world.other_term(&object, &known) => known = fresh,
                    () = stop.cancelled() => return,
                }
                terms += 1;

                // `holderIdentity` is the host's name, with or without a suffix of the process.
                let holder = known.split(['@', '_']).next().unwrap_or_default();
                let index = names.iter().position(|name| name == holder);
                loops.0[which].store(index.unwrap_or(UNKNOWN), Ordering::Relaxed);

                let leader = (!holder.is_empty()).then(|| format!("{holder} ({leads})"));
                let time = recorder.now();
                let observer = lease.to_owned();
                recorder.record(&Event::Leader(Leadership { time, observer, leader, term: terms }));
            }
        });
    }
    loops
}
