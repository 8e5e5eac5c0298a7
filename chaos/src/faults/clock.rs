//! Clocks of hosts: the wall clock of a member jumps, or runs fast or slow (`chaos/clock`).

use std::{
    fmt,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, rngs::StdRng};
use xebec_chaos_clock::{Time, install, is_possible};

use super::{ClusterState, FaultAction};
use crate::stores::Hosts;

/// Microseconds that a drifting clock gains or loses every second, at most: a fifth.
const DRIFT_PPM_MAX: i64 = 200_000;

/// A clock fault on one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clock {
    /// Index of the member.
    pub member: usize,
    /// The clock's offset and drift.
    pub time: Time,
}

/// Back or forth, by seconds or hours; the leader's or another's.
pub(super) fn jump(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let seconds: i64 = match rng.random_range(0..3) {
        0 => rng.random_range(1..30),
        1 => rng.random_range(60..600),
        _ => rng.random_range(3_600..100_000),
    };
    let ahead_seconds = if rng.random() { seconds } else { -seconds };
    FaultAction::Clock(Clock { member: leader_or_other(state, rng), time: Time { ahead_seconds, drift_ppm: 0 } })
}

/// By up to a fifth, fast or slow.
pub(super) fn drift(state: ClusterState, rng: &mut StdRng) -> FaultAction {
    let drift_ppm = rng.random_range(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX);
    FaultAction::Clock(Clock { member: leader_or_other(state, rng), time: Time { ahead_seconds: 0, drift_ppm } })
}

fn leader_or_other(state: ClusterState, rng: &mut StdRng) -> usize {
    if rng.random() { state.leader_or_any(rng) } else { rng.random_range(0..state.members) }
}

/// Whether a program obeys the clock preload library; a statically linked one does not.
pub(super) fn turns(program: &Path) -> bool {
    is_possible()
        && try_out(program)
            .inspect_err(|error| tracing::debug!(%error, "clock faults are not supported for this binary"))
            .is_ok()
}

/// Runs the program with a test clock, and checks that it read it.
fn try_out(program: &Path) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("xebec-clock-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    let clock = xebec_chaos_clock::Clock::at(dir.join("clock"));
    let library = dir.join("clock.so");

    let tried = || {
        install(&library)?;
        clock.make()?;
        let mut command = Command::new(program);
        command.arg("--version").envs(clock.environment(&library)).stdin(Stdio::null()).stdout(Stdio::null());
        let status = command.stderr(Stdio::null()).status()?;
        ensure!(status.success(), "{} does not start with a clock: {status}", program.display());
        ensure!(clock.was_followed()?, "{} does not read the time through glibc", program.display());
        Ok(())
    };
    let tried = tried();

    std::fs::remove_dir_all(&dir)?;
    tried
}

impl Clock {
    pub(super) fn inject(&self, hosts: &Hosts) -> Result<()> {
        self.set(hosts, self.time)
    }

    pub(super) fn heal(&self, hosts: &Hosts) -> Result<()> {
        self.set(hosts, Time::default())
    }

    fn set(&self, hosts: &Hosts, time: Time) -> Result<()> {
        let member = hosts.member(self.member);
        member.host.clock().set(time).with_context(|| format!("cannot set the clock of {}", member.name()))
    }
}

impl fmt::Display for Clock {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "m{} {}", self.member + 1, self.time)
    }
}
