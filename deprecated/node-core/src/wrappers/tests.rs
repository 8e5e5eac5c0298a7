//! What the wrappers supply in place of the arguments that they lack.

use jiff::Timestamp;
use serde_json::{Value, from_value, json};

use super::*;
use live::{
    actual::{Actual, Sandbox},
    eviction::Threshold,
    runtime_features::RuntimeFeatures,
    security,
};

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn pod(spec: Value) -> Pod {
    from_value(json!({"spec": spec})).unwrap()
}

#[test]
fn without_a_history_a_sandbox_that_is_not_ready_counts_as_stopped() {
    let pod = pod(json!({"containers": [{"name": "c"}]}));
    let dead = Sandbox { id: "s".into(), attempt: 0, ready: false, created_at: NOW, ips: Vec::new() };
    let actual = Actual::new(vec![dead], Vec::new());
    let desired = plan::Desired { pod: &pod, intent: plan::intent(&pod, &actual, NOW), now: NOW };
    let state = plan::WorkerState::default();

    let without = plan::plan(&desired, &actual, &state);
    let with = plan::plan_after(&plan::History::default(), &desired, &actual, &state);

    assert_eq!(without, [plan::Action::CreateSandbox { attempt: 1 }]);
    assert_eq!(with, [plan::Action::StopSandbox { id: "s".into() }, plan::Action::CreateSandbox { attempt: 1 }]);
}

#[test]
fn without_details_the_status_shows_the_refused_resize_of_the_worker() {
    let pod = pod(json!({"containers": [{"name": "c"}]}));
    let refusal = resize::Refusal { reason: "Infeasible", message: String::new() };
    let knowledge = &plan::WorkerState { resize_refused: Some(refusal), ..Default::default() };
    let inputs = status::Inputs {
        pod: &pod,
        intent: plan::Intent::Run,
        actual: &Actual::default(),
        knowledge,
        host: &Default::default(),
        now: NOW,
    };

    let conditions = status::pod_status(&inputs).conditions.unwrap();

    assert!(conditions.iter().any(|condition| condition.type_ == status::RESIZE_PENDING), "{conditions:?}");
}

#[test]
fn without_a_runtime_admission_includes_the_checks_of_its_handler() {
    let pod = pod(json!({"hostUsers": false, "containers": []}));
    let host = security::HostSecurity::default();

    assert_eq!(host.admit_on(&pod, &RuntimeFeatures::default()), Ok(()));
    assert_eq!(host.admit(&pod).unwrap_err().reason, "UserNamespacesNotSupported");
}

#[test]
fn without_a_budget_expansion_has_no_limit() {
    let known = [("A".to_owned(), "a".repeat(ByteBudget::PROCESS_BYTES_MAX))].into();

    assert_eq!(env::expand("$(A)$(A)", &known).len(), 2 * ByteBudget::PROCESS_BYTES_MAX);
    assert!(env::expand_within("$(A)", &known, &mut ByteBudget::new(1)).is_err());
}

#[test]
fn without_rivals_a_resize_needs_only_free_resources() {
    let asking = |cpu: &str| pod(json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}));
    let reason = |cpu| resize::refusal(&asking(cpu), [&asking("1")], [2000, 0]).map(|refusal| refusal.reason);

    assert_eq!(["1", "2", "3"].map(reason), [None, Some("Deferred"), Some("Infeasible")]);
}

#[test]
fn a_threshold_is_crossed_from_below_only() {
    assert!(Threshold::Percent(10.0).is_crossed(9, 100));
    assert!(!Threshold::Percent(10.0).is_crossed(10, 100));
    assert!(Threshold::Bytes(10.0).is_crossed(9, 100));
    assert!(!Threshold::Bytes(10.0).is_crossed(0, 0), "an unknown disk is not a full one");
}
