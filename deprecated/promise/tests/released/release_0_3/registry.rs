//! Deletions, by the released `ResourceDescriptor`.

use serde_json::Value;
use serde_json::json;
use xebec_api::GroupVersionKind;
use xebec_api::meta;
use xebec_apiserver_core::registry::ResourceDescriptor;
use xebec_apiserver_core::registry::StatusRule;
use xebec_apiserver_core::registry::deletion::*;
use xebec_apiserver_core::request::{DeleteOptions, Propagation};
use xebec_apiserver_core::{RequestContext, User, custom};

fn test_context(user: User) -> RequestContext {
    RequestContext {
        now: "2026-11-21T02:00:00Z".parse().expect("a time"),
        uid: "11111111-2222-3333-4444-555555555555".into(),
        entropy: 7,
        user,
        field_manager: "kubectl".into(),
    }
}

fn run(kind: &str, object: &Value, options: DeleteOptions) -> Deletion {
    let descriptor =
        ResourceDescriptor::new(GroupVersionKind::new("", "v1", kind), "things", true, StatusRule::Subresource);
    decide(&descriptor, object, &options, &test_context(User::default())).expect("preconditions hold")
}

fn grace(seconds: i64) -> DeleteOptions {
    DeleteOptions { grace_period_seconds: Some(seconds), ..DeleteOptions::default() }
}

fn pod() -> Value {
    json!({"metadata": {"name": "p", "generation": 1}, "spec": {"nodeName": "n", "terminationGracePeriodSeconds": 30}})
}

#[test]
fn running_pods_get_their_grace_period() {
    let Deletion::MarkAndUpdate(marked) = run("Pod", &pod(), DeleteOptions::default()) else { panic!("marked") };
    assert_eq!(meta::deletion_timestamp(&marked), Some("2026-11-21T02:00:30Z"));
    assert_eq!((meta::deletion_grace_period_seconds(&marked), meta::generation(&marked)), (Some(30), 2));
    assert_eq!(run("Pod", &marked, DeleteOptions::default()), Deletion::Pending);
    assert_eq!(run("Pod", &marked, grace(60)), Deletion::Pending);
    let Deletion::MarkAndUpdate(sooner) = run("Pod", &marked, grace(5)) else { panic!("shortened") };
    assert_eq!(meta::deletion_timestamp(&sooner), Some("2026-11-21T02:00:05Z"));
    assert_eq!(run("Pod", &marked, grace(0)), Deletion::DeleteNow);
    assert_eq!(run("Pod", &pod(), grace(0)), Deletion::DeleteNow);
}

#[test]
fn pods_without_node_and_other_kinds_go_at_once() {
    assert_eq!(
        run("Pod", &json!({"metadata": {"name": "p"}, "spec": {}}), DeleteOptions::default()),
        Deletion::DeleteNow
    );
    assert_eq!(run("ConfigMap", &json!({"metadata": {"name": "c"}}), grace(30)), Deletion::DeleteNow);
}

#[test]
fn finalizers_and_dependents_keep_the_object() {
    let object = json!({"metadata": {"name": "c", "finalizers": ["a/b"]}});
    let Deletion::MarkAndUpdate(marked) = run("ConfigMap", &object, DeleteOptions::default()) else { panic!("marked") };
    assert_eq!(meta::deletion_grace_period_seconds(&marked), Some(0));
    let descriptor =
        ResourceDescriptor::new(GroupVersionKind::new("", "v1", "ConfigMap"), "configmaps", true, StatusRule::Plain);
    assert!(!completes_deletion(&descriptor, &marked));
    let mut freed = marked.clone();
    meta::set_finalizers::<&str>(&mut freed, &[]);
    assert!(completes_deletion(&descriptor, &freed));

    let plain = json!({"metadata": {"name": "c"}});
    let options = DeleteOptions { propagation: Some(Propagation::Foreground), ..DeleteOptions::default() };
    let Deletion::MarkAndUpdate(marked) = run("ConfigMap", &plain, options) else { panic!("marked") };
    assert_eq!(meta::finalizers(&marked), [FOREGROUND]);
}

#[test]
fn jobs_and_replication_controllers_leave_their_pods_behind_unless_told_otherwise() {
    let plain = json!({"metadata": {"name": "c"}});
    let Deletion::MarkAndUpdate(marked) = run("ReplicationController", &plain, DeleteOptions::default()) else {
        panic!("marked")
    };
    assert_eq!(meta::finalizers(&marked), [ORPHAN]);
    let background = DeleteOptions { propagation: Some(Propagation::Background), ..DeleteOptions::default() };
    assert_eq!(run("ReplicationController", &plain, background), Deletion::DeleteNow);
    let descriptor =
        ResourceDescriptor::new(GroupVersionKind::new("batch", "v1", "Job"), "jobs", true, StatusRule::Subresource);
    let job = json!({"metadata": {"name": "j", "finalizers": [FOREGROUND]}});
    let decided = decide(&descriptor, &job, &DeleteOptions::default(), &test_context(User::default()));
    let Ok(Deletion::MarkAndUpdate(marked)) = decided else { panic!("marked") };
    assert_eq!(meta::finalizers(&marked), [FOREGROUND]);
}

#[test]
fn namespaces_terminate_until_finalized() {
    let ns = json!({"metadata": {"name": "n"}, "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}});
    let Deletion::MarkAndUpdate(marked) = run("Namespace", &ns, DeleteOptions::default()) else { panic!("marked") };
    assert_eq!(meta::str_at(&marked, &["status", "phase"]), "Terminating");
    assert_eq!(run("Namespace", &marked, DeleteOptions::default()), Deletion::Pending);
    let mut done = marked;
    done["spec"]["finalizers"] = json!([]);
    let descriptor = ResourceDescriptor::new(
        GroupVersionKind::new("", "v1", "Namespace"),
        "namespaces",
        false,
        StatusRule::Subresource,
    );
    assert!(completes_deletion(&descriptor, &done));
    assert_eq!(run("Namespace", &done, DeleteOptions::default()), Deletion::DeleteNow);
}

#[test]
fn preconditions_are_checked() {
    let descriptor =
        ResourceDescriptor::new(GroupVersionKind::new("", "v1", "Pod"), "pods", true, StatusRule::Subresource);
    let options = DeleteOptions { uid: Some("x".into()), ..DeleteOptions::default() };
    let error = decide(&descriptor, &pod(), &options, &test_context(User::default())).expect_err("another incarnation");
    assert_eq!(error.code, 409);
}

#[test]
fn a_definition_waits_for_its_objects() {
    let gvk = GroupVersionKind::new("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let descriptor = ResourceDescriptor::new(gvk, "customresourcedefinitions", false, StatusRule::Subresource);
    let object = json!({"metadata": {"name": "widgets.e.com"}});
    let ctx = test_context(User::default());
    let options = DeleteOptions::default();
    let Ok(Deletion::MarkAndUpdate(mut marked)) = decide(&descriptor, &object, &options, &ctx) else {
        panic!("marked")
    };
    assert_eq!(meta::finalizers(&marked), [custom::CLEANUP]);
    assert!(custom::is_true(&marked, "Terminating") && !completes_deletion(&descriptor, &marked));
    assert_eq!(decide(&descriptor, &marked, &options, &ctx), Ok(Deletion::Pending));
    meta::set_finalizers::<&str>(&mut marked, &[]);
    assert!(completes_deletion(&descriptor, &marked));
}
