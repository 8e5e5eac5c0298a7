//! Writes go on under slow disks, links and CPUs and under partial partitions, and the check of that detects injected bugs.

use std::process::{Command, Output};

/// One kind of slowness, and a fault of the leader under it.
const MILLIS: &str = "40000";

fn simulate(arguments: &[&str]) -> (Output, String) {
    simulate_schedule("--sustained", arguments)
}

fn simulate_schedule(schedule: &str, arguments: &[&str]) -> (Output, String) {
    let mut simulator = Command::new(env!("CARGO_BIN_EXE_xebec-store-sim"));
    let output = simulator.args([schedule, "--steps", MILLIS]).args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output, text)
}

#[test]
fn a_healthy_majority_takes_writes_during_sustained_faults() {
    let (output, text) = simulate(&["--seeds", "4"]);
    assert!(output.status.success() && text.contains("4 seeds (0 failed)"), "{text}");
}

/// Seed 2 has long round trips, and seed 9 a leader that reaches one member.
#[cfg(feature = "failpoints")]
#[test]
fn short_deadlines_and_a_leader_that_blocks_votes_are_detected() {
    for (bug, seed) in [("short-peer-deadlines", "2"), ("leader-blocks-votes", "9")] {
        let run = ["--seed", seed, "--seeds", "1", "--members", "5"];
        let (output, text) = simulate(&run);
        assert!(output.status.success(), "seed {seed} without a bug: {text}");

        let (_, text) = simulate(&[&run[..], &["--failpoint", bug]].concat());
        assert!(text.contains("violated: a healthy majority takes writes"), "{bug}: {text}");
    }
}

#[test]
fn each_healthy_member_serves_beside_a_half_alive_one() {
    let (output, text) = simulate_schedule("--half-alive", &["--seeds", "6"]);
    assert!(output.status.success() && text.contains("6 seeds (0 failed)"), "{text}");
}

/// In seed 6 the leader loses large packets, and in seed 1 its peer port.
#[cfg(feature = "failpoints")]
#[test]
fn a_leader_that_commits_nothing_is_detected() {
    for (seed, check) in [("6", "a healthy majority takes writes"), ("1", "each healthy member serves")] {
        let run = ["--seed", seed, "--seeds", "1", "--failpoint", "leader-commits-nothing"];
        let (_, text) = simulate_schedule("--half-alive", &run);
        assert!(text.contains(&format!("violated: {check}")), "seed {seed}: {text}");
    }
}
