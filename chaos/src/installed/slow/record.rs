//! What the clients and the observers of a run have seen. Times count from the creation of the [`SharedRecord`].

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

pub(super) const STORE: &str = "store-leader";
pub(super) const SCHEDULER: &str = "scheduler";
pub(super) const CONTROLLERS: &str = "controllers";
pub(super) const VIRTUAL_IP: &str = "virtual-ip";
/// What one master holds at a time.
pub(super) const ROLES: [&str; 4] = [STORE, SCHEDULER, CONTROLLERS, VIRTUAL_IP];

#[derive(Default)]
pub(super) struct Record {
    /// In order of their end.
    pub(super) writes: Vec<Write>,
    pub(super) rollouts: Vec<Rollout>,
    pub(super) roles: BTreeMap<&'static str, Role>,
    /// For each run of `xebec status`, its findings that name anything but the slowness.
    pub(super) statuses: Vec<Vec<String>>,
}

/// The creation of one ConfigMap, with all its attempts.
pub(super) struct Write {
    pub(super) name: String,
    pub(super) waited: Duration,
    pub(super) attempts: u32,
    /// Of the last attempt, if the client gave up.
    pub(super) error: Option<String>,
}

pub(super) struct Rollout {
    pub(super) began: Duration,
    pub(super) ended: Option<Duration>,
}

#[derive(Default)]
pub(super) struct Role {
    /// Each change, and when it was seen. `None`: no master holds it, or several do.
    pub(super) holders: Vec<(Duration, Option<String>)>,
    pub(super) last_seen: Duration,
}

#[derive(Clone)]
pub(super) struct SharedRecord {
    started: Instant,
    record: Arc<Mutex<Record>>,
}

impl SharedRecord {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), record: Arc::default() }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn report(&self, event: &str) {
        println!("{:>4} s  {event}", self.now().as_secs());
    }

    /// Notes the holder of a role. A holder's text differs between two terms of the same master.
    pub(super) fn observe(&self, name: &'static str, holder: Option<String>) {
        let now = self.now();
        let mut record = self.lock();
        let role = record.roles.entry(name).or_default();
        role.last_seen = now;

        if role.holders.last().is_none_or(|(_, last)| *last != holder) {
            self.report(&format!("{name}: {}", holder.as_deref().unwrap_or("no single holder")));
            role.holders.push((now, holder));
        }
    }
}

impl Role {
    pub(super) fn is_held(&self) -> bool {
        self.holders.last().is_some_and(|(_, holder)| holder.is_some())
    }
}
