//! The restart policy: what follows when a child has exited. Pure.

use std::{fmt, process::ExitStatus, time::Duration};

use xebec_machine::supervision::RestartingChild;

use super::child::{CANNOT_START, Child};

/// The pause before the first restart; it doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Short, since reconciling should resume soon after the object that crashes it is deleted.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A run of this length resets the back-off.
const STABLE_RUN: Duration = Duration::from_secs(120);
/// From this many restarts without a stable run, a child is reported.
const RESTARTS_REPORTED: u32 = 3;

/// Why a child does not run.
#[derive(Clone, Debug)]
pub(super) enum Exit {
    Status(ExitStatus),
    /// The supervisor killed it.
    MemoryLimit {
        limit_bytes: u64,
    },
    /// The supervisor killed it, since its runtime had stopped running tasks.
    NoProgress,
    /// No process could be created, for lack of memory or process IDs.
    NotSpawned(std::io::ErrorKind),
}

impl fmt::Display for Exit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(out, "{status}"),
            Self::MemoryLimit { limit_bytes } => write!(out, "exceeded its memory limit of {} MiB", limit_bytes >> 20),
            Self::NoProgress => write!(out, "made no progress"),
            Self::NotSpawned(error) => write!(out, "failed to create the process: {error}"),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    RestartAfter(Duration),
    StopMaster,
}

/// The exits of one child.
pub(super) struct Restarts {
    child: Child,
    /// Exits since the last stable run.
    recent: u32,
    last_exit: Option<Exit>,
}

impl Restarts {
    pub(super) fn new(child: Child) -> Self {
        Self { child, recent: 0, last_exit: None }
    }

    pub(super) fn running_for(&mut self, time: Duration) {
        if time >= STABLE_RUN {
            self.recent = 0;
        }
    }

    pub(super) fn exited(&mut self, exit: Exit) -> Decision {
        let is_first_run = self.last_exit.is_none();
        let stops_master = match &exit {
            // At first this is a mistake that the operator must see. Later it must not cost the cluster a store member,
            // unless that member itself is removed or corrupt.
            Exit::Status(status) if status.code() == Some(CANNOT_START) => is_first_run || self.child == Child::Store,
            Exit::NotSpawned(_) => is_first_run,
            Exit::Status(_) | Exit::MemoryLimit { .. } | Exit::NoProgress => false,
        };
        if stops_master {
            return Decision::StopMaster;
        }

        let pause = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(self.recent)).min(BACKOFF_MAX);
        self.recent = self.recent.saturating_add(1);
        self.last_exit = Some(exit);
        Decision::RestartAfter(pause)
    }

    /// The report of a child that keeps restarting.
    pub(super) fn report(&self) -> Option<RestartingChild> {
        let exit = self.last_exit.as_ref()?;
        (self.recent >= RESTARTS_REPORTED)
            .then(|| RestartingChild::new(self.child.name(), self.recent, exit.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    fn aborted() -> Exit {
        Exit::Status(ExitStatus::from_raw(6))
    }

    fn cannot_start() -> Exit {
        Exit::Status(ExitStatus::from_raw(CANNOT_START << 8))
    }

    #[test]
    fn the_back_off_doubles_up_to_its_bound_and_a_stable_run_resets_it() {
        let mut restarts = Restarts::new(Child::ControlLoops);
        for millis in [100, 200, 400, 800, 1600, 3200, 6400].into_iter().chain([10_000; 100]) {
            restarts.running_for(STABLE_RUN / 2);
            assert_eq!(restarts.exited(aborted()), Decision::RestartAfter(Duration::from_millis(millis)));
        }

        restarts.running_for(STABLE_RUN);
        assert_eq!(restarts.exited(aborted()), Decision::RestartAfter(BACKOFF_MIN));
    }

    #[test]
    fn a_child_is_reported_from_its_third_restart_until_a_stable_run() {
        let mut restarts = Restarts::new(Child::ControlLoops);
        restarts.exited(aborted());
        restarts.exited(aborted());
        assert_eq!(restarts.report(), None);

        restarts.exited(Exit::MemoryLimit { limit_bytes: 1 << 30 });
        let expected = RestartingChild::new("control-loops", 3, "exceeded its memory limit of 1024 MiB");
        assert_eq!(restarts.report(), Some(expected));

        restarts.running_for(STABLE_RUN);
        assert_eq!(restarts.report(), None);
    }

    #[test]
    fn a_failed_start_stops_the_master_only_at_first_or_for_the_store() {
        for child in Child::ALL {
            assert_eq!(Restarts::new(child).exited(cannot_start()), Decision::StopMaster);

            let mut restarts = Restarts::new(child);
            restarts.exited(aborted());
            assert_eq!(restarts.exited(cannot_start()) == Decision::StopMaster, child == Child::Store);
        }
    }
}
