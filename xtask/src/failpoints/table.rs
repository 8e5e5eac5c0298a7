//! The bugs, and which runs find them.

use xebec_failpoints::{AvailabilityBug, Failpoint, journal};

/// What a chaos run works on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum System {
    /// Three members of the store.
    Store,
    /// Five members of the store.
    StoreOfFive,
    /// Three masters with hollow nodes.
    Plane,
}

/// A chaos run.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// On what.
    pub system: System,
    /// As in `--workload`.
    pub workloads: &'static str,
    /// As in `--faults`.
    pub faults: &'static str,
    /// How long it lasts if nothing is found.
    pub seconds: u64,
}

/// A bug, and what finds it.
#[derive(Debug)]
pub struct Case {
    /// The bug's name.
    pub bug: &'static str,
    /// In one line.
    pub about: &'static str,
    /// The run that finds it.
    pub run: Run,
    /// Whether it is found in seconds, so that the run is part of the tests.
    pub is_quick: bool,
    /// Whether simulations find it, too.
    pub is_simulated: bool,
}

const fn store(workloads: &'static str, faults: &'static str, seconds: u64) -> Run {
    Run { system: System::Store, workloads, faults, seconds }
}

const fn plane(workloads: &'static str, seconds: u64) -> Run {
    Run { system: System::Plane, workloads, faults: "none", seconds }
}

/// Runs without a bug: nothing injected, nothing found. Otherwise what is found in the others would say nothing. Tests run all
/// faults there are elsewhere (`chaos/tests/integration/chaos_run.rs`), so that these are short there.
pub const CLEAN: [Run; 4] = [
    store("register,set,append,lock,election,watch,lease", "kill-leader,leader-alone,power-loss-all", 45),
    plane("api-register,objects,leadership,bindings,quotas,evictions", 30),
    plane("undo", 20),
    Run { faults: "quorum-lost,node-lost", ..plane("deployments", 80) },
];

/// As [`CLEAN`], for the tests.
pub const CLEAN_QUICK: [Run; 2] = [
    store("register,set,append,lock,election,watch", "kill-leader", 16),
    plane("api-register,objects,leadership,bindings,quotas,evictions", 10),
];

/// All of them.
pub const CASES: [Case; 20] = [
    Case {
        bug: Failpoint::AcknowledgeBeforeQuorum.name(),
        about: "acknowledges a write before a quorum has it on disk",
        run: store("register,set,append", "leader-alone", 30),
        is_quick: true,
        is_simulated: true,
    },
    Case {
        bug: Failpoint::SkipFsync.name(),
        about: "reports entries as flushed without an fsync",
        run: store("register,set,append", "power-loss-all", 20),
        is_quick: true,
        is_simulated: true,
    },
    Case {
        bug: Failpoint::IgnoreFence.name(),
        about: "treats a transaction's fencing comparison as true",
        run: store("lock,election", "none", 25),
        is_quick: true,
        is_simulated: false,
    },
    Case {
        bug: Failpoint::DropWatchEvent.name(),
        about: "drops one watch event in fifty",
        run: store("register,watch", "none", 12),
        is_quick: true,
        is_simulated: true,
    },
    Case {
        bug: Failpoint::ReuseRevision.name(),
        about: "reuses the last revision after a restart",
        run: store("register,set,watch", "kill-leader", 30),
        is_quick: true,
        is_simulated: true,
    },
    Case {
        bug: Failpoint::VoteForStaleLogs.name(),
        about: "votes for any candidate, whatever its log",
        run: store("register,set,append", "left-behind", 40),
        is_quick: true,
        is_simulated: true,
    },
    Case {
        bug: Failpoint::StaleRead.name(),
        about: "serves reads without confirming its leadership",
        run: store("register", "leader-alone", 30),
        is_quick: true,
        is_simulated: true,
    },
    Case {
        bug: Failpoint::ForgetLease.name(),
        about: "a new leader overlooks a lease",
        run: store("lease", "kill-leader", 75),
        is_quick: false,
        is_simulated: true,
    },
    Case {
        bug: Failpoint::ForgetBindingPrecondition.name(),
        about: "the API server binds a pod without checking that it is still unbound",
        run: plane("bindings", 20),
        is_quick: true,
        is_simulated: false,
    },
    Case {
        bug: Failpoint::IgnoreFencingToken.name(),
        about: "the API server leaves the fence out of a leader's write",
        run: plane("leadership", 25),
        is_quick: true,
        is_simulated: false,
    },
    Case {
        bug: Failpoint::DropCacheEvent.name(),
        about: "the watch cache drops one ConfigMap event in twenty",
        run: plane("objects", 20),
        is_quick: true,
        is_simulated: false,
    },
    Case {
        bug: Failpoint::ShareQuota.name(),
        about: "the API server charges a quota without comparing its revision",
        run: plane("quotas", 60),
        is_quick: true,
        is_simulated: false,
    },
    Case {
        bug: Failpoint::ForgetDisruption.name(),
        about: "evictions are not charged to their disruption budget",
        run: plane("evictions", 20),
        is_quick: true,
        is_simulated: false,
    },
    Case {
        bug: Failpoint::StaleCacheRead.name(),
        about: "consistent reads come from a cache that may be behind",
        run: plane("api-register,objects", 20),
        is_quick: true,
        is_simulated: false,
    },
    Case {
        bug: journal::DROPS_CHANGE,
        about: "the journal leaves out one revision in seven, and reports no gap",
        run: plane("undo", 20),
        is_quick: true,
        is_simulated: false,
    },
    Case {
        bug: Failpoint::SkipNodeGraceReset.name(),
        about: "a new leader of the controllers counts the masters' outage against the nodes",
        run: Run { faults: "quorum-lost", ..plane("deployments", 80) },
        is_quick: false,
        is_simulated: false,
    },
    Case {
        bug: Failpoint::IgnoreEvictionRate.name(),
        about: "all unreachable nodes are tainted for eviction at once",
        run: Run { faults: "node-lost", ..plane("deployments", 40) },
        is_quick: false,
        is_simulated: false,
    },
    // The simulator finds these only with `--sustained` or `--half-alive`, which its own tests run.
    Case {
        bug: AvailabilityBug::ShortPeerDeadlines.name(),
        about: "drops a peer's late response",
        run: store("register", "degraded-election", 35),
        is_quick: false,
        is_simulated: false,
    },
    Case {
        bug: AvailabilityBug::LeaderBlocksVotes.name(),
        about: "a leader without a quorum keeps its follower from voting",
        run: Run { system: System::StoreOfFive, ..store("register", "partial-leader", 35) },
        is_quick: false,
        is_simulated: false,
    },
    Case {
        bug: AvailabilityBug::LeaderCommitsNothing.name(),
        about: "a leader stays while its heartbeats arrive, although it commits nothing",
        run: store("register", "gray-mtu", 35),
        is_quick: false,
        is_simulated: false,
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_has_a_run_that_finds_it() {
        let failpoints = Failpoint::LIST.iter().map(|bug| bug.name());
        for bug in failpoints.chain(AvailabilityBug::ALL.map(AvailabilityBug::name)).chain([journal::DROPS_CHANGE]) {
            assert_eq!(CASES.iter().filter(|case| case.bug == bug).count(), 1, "{bug}");
        }
    }
}
