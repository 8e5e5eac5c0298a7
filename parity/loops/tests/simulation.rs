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

/// A seed with refusals passes, and still leads to the situation for which it is kept: any new draw or request changes its run.
fn passes_through(seed: u32, situation: &[&str]) {
    let (passed, output) = simulate(&[&format!("--seed={seed}"), "--refusals", "--verbose"]);
    assert!(passed, "{output}");

    for sign in situation {
        assert!(output.contains(sign), "seed {seed} no longer leads to {sign:?}; find another");
    }
}

/// A seed passes, and would not with the bug for which it is kept.
fn passes_unless(bug: &str, violation: &str, arguments: &[&str]) {
    let (passed, output) = simulate(arguments);
    assert!(passed, "{output}");

    if cfg!(feature = "failpoints") {
        let (passed, output) = simulate(&[arguments, &["--failpoint", bug]].concat());
        assert!(!passed && output.contains(violation), "{arguments:?} no longer detects {bug}; find another: {output}");
    }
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

#[test]
fn a_terminating_namespace_goes_on_past_a_refused_object() {
    passes_through(19, &["error=delete all horizontalpodautoscalers", "namespace-controller removes ServiceAccount"]);
    passes_through(66, &["error=delete all pods", "namespace-controller deletes Pod"]);
}

/// In turn: a StatefulSet whose revision cannot be renumbered, the other dependents of an owner that orphans them, and a parallel
/// StatefulSet's later members with their claims.
#[test]
fn writes_go_on_past_a_refused_one() {
    for (seed, violation) in [
        ("--seed=41", "its status is of generation"),
        ("--seed=79", "waits for it"),
        ("--seed=950874", "it has 0 pods"),
    ] {
        passes_unless("failed-action-ends-reconcile", violation, &[seed, "--refusals"]);
    }
}

#[test]
fn a_daemon_set_leaves_unselected_nodes_at_once_also_after_a_webhook_timeout() {
    passes_through(930_127, &["failed calling webhook", "nodeSelector.rack", "daemon-set-controller deletes Pod"]);
}

#[test]
fn preemptors_whose_victim_is_refused_do_not_displace_each_other_for_ever() {
    passes_through(951_442, &["failed to preempt pod", "status.nominatedNodeName=absent"]);
}

#[test]
fn the_dependents_of_an_owner_with_an_odd_name_are_collected() {
    let (passed, output) = simulate_each_version(&["--seed=49", "--emulated-version=1.36", "--verbose"]);

    assert!(passed, "{output}");
    assert!(output.contains("generic-garbage-collector removes PodDisruptionBudget Team #1"), "find another seed");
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
        ("owner-is-not-looked-up", "garbage", "collected although its owner"),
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
