//! The simulation of the control loops, as CI runs it.

use std::process::Command;

/// For seeds that were found at Kubernetes 1.35.
fn simulate(arguments: &[&str]) -> (bool, String) {
    simulate_each_version(&[arguments, &["--emulated-version=1.35"]].concat())
}

/// Whether the run passed, and what it printed.
fn simulate_each_version(arguments: &[&str]) -> (bool, String) {
    let program = env!("CARGO_BIN_EXE_xebec-parity-loops");
    let output = Command::new(program).arg("simulate").args(arguments).output().expect("the program was built");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn a_minute_of_seeds_passes() {
    let (passed, output) = simulate_each_version(&["--seed=0", "--seeds=400", "--seconds=60"]);
    assert!(passed, "{output}");
}

#[test]
fn refused_objects_and_a_backlog_hold_up_nobody_else() {
    let (passed, output) = simulate_each_version(&["--seed=0", "--seeds=400", "--seconds=30", "--refusals"]);
    assert!(passed, "{output}");

    let (passed, output) = simulate(&["--seed=4", "--refusals", "--backlog"]);
    assert!(passed, "{output}");
}

/// In turn: a terminating namespace's condition under a new leader, its other pods, a StatefulSet whose revision cannot be
/// renumbered, the other dependents of an owner that orphans them, and a parallel StatefulSet's later members with their claims.
#[test]
fn writes_go_on_past_a_refused_one() {
    let (passed, output) = simulate(&["--seed=19,66,41,79,950874", "--refusals"]);
    assert!(passed, "{output}");
}

#[test]
fn a_deployment_in_a_terminating_namespace_stops_writing() {
    let (passed, output) = simulate(&["--seed=107523"]);
    assert!(passed, "{output}");
}

#[test]
fn a_budget_is_counted_again_after_discovery_has_failed() {
    let (passed, output) = simulate(&["--seed=208276,208744"]);
    assert!(passed, "{output}");
}

#[test]
fn a_rollout_keeps_its_surge_after_a_response_was_lost() {
    let (passed, output) = simulate(&["--seed=65,377"]);
    assert!(passed, "{output}");
}

#[test]
fn a_daemon_set_leaves_unselected_nodes_at_once_also_after_a_webhook_timeout() {
    let (passed, output) = simulate(&["--seed=930127", "--refusals"]);
    assert!(passed, "{output}");
}

#[test]
fn preemptors_whose_victim_is_refused_do_not_displace_each_other_for_ever() {
    let (passed, output) = simulate(&["--seed=951442", "--refusals"]);
    assert!(passed, "{output}");
}

#[test]
fn a_seed_replays_exactly() {
    for seed in ["--seed=2", "--seed=12"] {
        let first = simulate(&[seed]);
        assert!(first.1.contains("digest"), "{}", first.1);
        assert_eq!(simulate(&[seed]), first);
    }
}

#[cfg(feature = "failpoints")]
#[test]
fn each_injected_bug_is_detected() {
    for (bug, family, violation) in [
        ("rollout-deletes-unready-pods", "stateful-set", "the rollout takes a second member"),
        ("volume-forgets-its-claim", "volumes", "passes to another claim"),
        ("owner-is-not-looked-up", "deployment", "collected although its owner"),
        ("pod-is-counted-before-release", "job", "is counted twice"),
        ("leader-skips-barrier", "deployment", "a new leader"),
        ("service-misses-its-pods", "services", "the resync had to correct"),
        ("endpoints-do-not-wait-for-service", "services", "a restored object is lost"),
    ] {
        let (passed, output) = simulate(&["--seed=0", "--seeds=200", "--failpoint", bug, "--families", family]);
        assert!(!passed && output.contains(violation), "{bug}: {output}");
    }
}

#[cfg(feature = "failpoints")]
#[test]
fn a_reconcile_that_ends_at_its_first_failed_action_is_detected() {
    let flags = ["--seed=0", "--seeds=200", "--refusals", "--families=job", "--failpoint=failed-action-ends-reconcile"];
    let (passed, output) = simulate(&flags);
    assert!(!passed && output.contains("its deletion is stuck at [\"batch.kubernetes.io/job-tracking"), "{output}");
}
