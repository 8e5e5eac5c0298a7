//! Each wrapper hands its further arguments on.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Taint};
use serde_json::json;
use xebec_api::GroupResource;

use super::*;
use crate::testing::{parse, printed, written};
use live::{Action, Failure, meta};

const NOW: Timestamp = Timestamp::constant(3600, 0);

#[test]
fn a_lost_node_gets_its_no_execute_taint_only_if_another_is_ready() {
    let lost = |any_ready| node::Observed {
        node: parse(json!({ "status": { "conditions": [{ "type": "Ready", "status": "Unknown" }] } })),
        heard: Timestamp::UNIX_EPOCH,
        grace: Duration::from_secs(40),
        any_ready,
        pods: Vec::new(),
        now: NOW,
    };
    let evicts = |actions: Vec<Action>| written(&actions).to_string().contains("NoExecute");

    assert!(lost(true).is_unhealthy());
    assert!(evicts(node::reconcile(&lost(true))));
    assert!(!evicts(node::reconcile(&lost(false))));
    assert!(!evicts(node::reconcile_with(&lost(true), node::Eviction::Hold)));
}

#[test]
fn a_running_timer_decides_when_a_pod_is_evicted() {
    let taint = Taint { key: "k".into(), effect: "NoExecute".into(), ..Taint::default() };
    let pod = parse(json!({ "spec": { "tolerations": [{ "operator": "Exists", "tolerationSeconds": 300 }] } }));
    let observed = node::EvictionObserved { pod, taints: vec![(taint, NOW)], now: NOW };

    assert_eq!(printed(&node::evict(&observed)), ["wake after 300s"]);
    assert_eq!(printed(&node::evict_with(&observed, Some(Duration::from_secs(7)))), ["wake after 7s"]);
}

#[test]
fn a_node_gets_a_range_of_each_family_that_is_given() {
    let nodes = vec![parse(json!({ "metadata": { "name": "n" } }))];
    let observed = node_cidr::Observed { nodes, cluster: "10.1.0.0/16".parse().unwrap(), services: None, mask: 24 };
    let secondary = Some(("fd00::/48".parse().unwrap(), 64));

    let single = node_cidr::reconcile(&observed);
    let dual = node_cidr::reconcile_dual_stack(&observed, secondary);

    assert_eq!(written(&single)["spec"]["podCIDRs"], json!(["10.1.0.0/24"]));
    assert_eq!(written(&dual)["spec"]["podCIDRs"], json!(["10.1.0.0/24", "fd00::/64"]));
}

#[test]
fn an_unlisted_resource_keeps_its_usage() {
    let full = json!({ "pods": "1" });
    let quota = json!({ "spec": { "hard": full }, "status": { "hard": full, "used": full } });
    let observed = quota::Observed { quota, found: Vec::new(), now: NOW };

    assert_eq!(written(&quota::reconcile(&observed))["status"]["used"], json!({}));
    assert_eq!(printed(&quota::reconcile_except(&observed, &[GroupResource::new("", "pods")])), ["wake after 30s"]);
}

#[test]
fn a_cron_job_deletes_last_after_a_rejected_deletion() {
    let observed = cron_job::Observed {
        cron_job: parse(json!({ "spec": { "schedule": "@hourly", "failedJobsHistoryLimit": 0 } })),
        jobs: vec![parse(json!({ "status": { "conditions": [{ "type": "Failed", "status": "True" }] } }))],
        now: NOW,
    };
    let failure = Failure { reason: "FailedDelete", message: String::new() };

    assert!(matches!(cron_job::reconcile(&observed)[0], Action::Delete { .. }));
    assert!(matches!(cron_job::reconcile_after(&observed, Some(&failure))[0], Action::Create { .. }));
}

#[test]
fn a_patch_of_conditions_has_the_whole_list() {
    let gate = json!({ "type": "example.com/gate", "status": "Maybe", "lastProbeTime": "1970-01-01T00:00:01Z" });
    let mark = json!({ "type": "DisruptionTarget", "status": "True", "reason": "R" });
    let pod = parse(json!({ "status": { "conditions": [gate, mark] } }));

    let actions = disruption::clear_stale_target(&pod, Timestamp::UNIX_EPOCH, NOW);

    let cleared = json!({ "type": "DisruptionTarget", "status": "False", "lastTransitionTime": meta::wire_time(NOW) });
    assert_eq!(written(&actions)["status"]["conditions"], json!([gate, cleared]));
}

#[test]
fn the_callers_own_pods_are_ranked() {
    let mut ranked = ["2", "1", "4", "5", "3"].map(|name| parse::<Pod>(json!({ "metadata": { "name": name } })));

    pods::rank_for_deletion(&mut ranked, NOW, |pod| meta::name(pod).parse().unwrap());

    assert_eq!(ranked.each_ref().map(|pod| meta::name(&**pod)), ["5", "4", "3", "2", "1"]);
}

#[test]
fn an_endpoint_has_its_pods_node_and_hostname() {
    let service = parse(json!({ "metadata": { "name": "s" }, "spec": { "selector": { "a": "b" } } }));
    let spec = json!({ "nodeName": "n", "hostname": "h", "subdomain": "s" });
    let pod = parse(json!({ "metadata": { "labels": { "a": "b" } }, "spec": spec, "status": { "podIP": "10.0.0.1" } }));
    let observed = endpoint::Observed { service, pods: vec![pod], slices: Vec::new(), nodes: Default::default() };

    let actions = endpoint::reconcile(&observed);

    assert_eq!(written(&actions)["endpoints"][0]["nodeName"], "n");
    assert_eq!(written(&actions)["endpoints"][0]["hostname"], "h");
}
