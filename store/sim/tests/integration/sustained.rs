//! Writes go on under slow disks, links and CPUs and under partial partitions, and the check of that detects injected bugs.

use std::process::{Command, Output};

/// Two kinds of slowness, each followed by a fault of the leader.
const MILLIS: &str = "80000";

fn simulate(arguments: &[&str]) -> (Output, String) {
    let mut simulator = Command::new(env!("CARGO_BIN_EXE_xebec-store-sim"));
    let output = simulator.args(["--sustained", "--steps", MILLIS]).args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output, text)
}

#[test]
fn a_healthy_majority_takes_writes_during_sustained_faults() {
    let (output, text) = simulate(&["--seeds", "6"]);
    assert!(output.status.success() && text.contains("6 seeds (0 failed)"), "{text}");
}

/// The simulator stops at the first seed that fails.
#[cfg(feature = "failpoints")]
#[test]
fn short_deadlines_and_a_leader_that_blocks_votes_are_detected() {
    for bug in ["short-peer-deadlines", "leader-blocks-votes"] {
        let (_, text) = simulate(&["--seeds", "20", "--members", "5", "--failpoint", bug]);
        assert!(text.contains("violated: a healthy majority takes writes"), "{bug}: {text}");
    }
}
