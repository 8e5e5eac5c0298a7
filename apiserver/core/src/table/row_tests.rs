//! Single cells as kube-apiserver prints them.

use serde_json::{Value, json};
use xebec_api::meta;

use super::{cells, columns};

fn check(object: Value, column: &str, expected: impl Into<Value>) {
    let gvk = meta::gvk(&object).unwrap();
    let index = columns(&gvk.group, &gvk.kind).iter().position(|one| one.name == column).unwrap();
    let now = "2026-11-21T02:00:00Z".parse().unwrap();
    assert_eq!(cells(&gvk.group, &gvk.kind, &object, now)[index], expected.into(), "{column} of {object}");
}

fn object(api_version: &str, kind: &str, mut fields: Value) -> Value {
    (fields["apiVersion"], fields["kind"]) = (api_version.into(), kind.into());
    fields
}

#[test]
fn autoscalers_show_every_kind_of_metric_in_both_versions() {
    let v2 = |metrics: Value, current: Value| {
        let fields = json!({"spec": {"maxReplicas": 5, "metrics": metrics}, "status": {"currentMetrics": current}});
        object("autoscaling/v2", "HorizontalPodAutoscaler", fields)
    };
    let external = json!({"type": "External", "external": {"target": {"averageValue": "30"}}});
    let pods = json!({"type": "Pods", "pods": {"target": {"averageValue": "1k"}}});
    let current = json!([{"external": {"current": {"averageValue": "7"}}}]);
    check(v2(json!([external, pods, pods]), current), "Targets", "7/30 (avg), <unknown>/1k + 1 more...");
    check(v2(json!([]), json!([])), "MaxPods", 5);
    let v1 = json!({"spec": {"targetCPUUtilizationPercentage": 80}, "status": {"currentCPUUtilizationPercentage": 9}});
    check(object("autoscaling/v1", "HorizontalPodAutoscaler", v1), "Targets", "cpu: 9%/80%");
}

#[test]
fn lists_are_sorted_and_shortened() {
    let rules: Vec<Value> = ["a", "b", "c", "d", "e"].iter().map(|host| json!({"host": host})).collect();
    let points = json!([{"ip": "2.2.2.2"}, {"hostname": "lb"}, {"ip": "1.1.1.1"}]);
    let fields = json!({"spec": {"rules": rules}, "status": {"loadBalancer": {"ingress": points}}});
    let ingress = object("networking.k8s.io/v1", "Ingress", fields);
    check(ingress.clone(), "Hosts", "a,b,c + 2 more...");
    check(ingress, "Address", "1.1.1.1,2.2.2.2,lb");
    let slice = json!({"endpoints": [{"addresses": ["a", "b"]}, {"addresses": ["c", "d"]}]});
    check(object("discovery.k8s.io/v1", "EndpointSlice", slice), "Endpoints", "a,b,c + 1 more...");
    check(object("v1", "Endpoints", json!({"subsets": [{"notReadyAddresses": [{"ip": "a"}]}]})), "Endpoints", "");
    let volume = json!({"spec": {"accessModes": ["ReadWriteMany", "ReadWriteOnce"]}});
    check(object("v1", "PersistentVolume", volume), "Access Modes", "RWO,RWX");
}

#[test]
fn references_and_selectors_are_shown_in_full() {
    let metadata = json!({"annotations": {"volume.beta.kubernetes.io/storage-class": "slow"}});
    let claim = object("v1", "PersistentVolumeClaim", json!({"metadata": metadata, "spec": {"volumeName": "v"}}));
    check(claim.clone(), "StorageClass", "slow");
    check(claim, "Capacity", "0");
    let parent = json!({"spec": {"parentRef": {"group": "e.com", "resource": "gates", "namespace": "n", "name": "a"}}});
    check(object("networking.k8s.io/v1", "IPAddress", parent), "ParentRef", "gates.e.com/n/a");
    let binding = json!({"spec": {"paramRef": {"name": "p"}}});
    check(object("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicyBinding", binding), "ParamRef", "*/p");
    let selector =
        json!({"matchLabels": {"b": "1"}, "matchExpressions": [{"key": "a", "operator": "In", "values": ["x"]}]});
    check(object("apps/v1", "Deployment", json!({"spec": {"selector": selector}})), "Selector", "a in (x),b=1");
}

#[test]
fn events_of_both_groups_and_half_failed_pods() {
    let event = json!({"note": " hi ", "deprecatedFirstTimestamp": "2026-11-21T01:59:00Z", "deprecatedSource": {"component": "c", "host": "h"}});
    for (column, expected) in [("Message", "hi"), ("Last Seen", "60s"), ("Source", "c, h")] {
        check(object("events.k8s.io/v1", "Event", event.clone()), column, expected);
    }
    let ended = |reason: &str, code: i64| json!({"state": {"terminated": {"reason": reason, "exitCode": code}}});
    let status = json!({"status": {"containerStatuses": [ended("Completed", 0), ended("Error", 1)]}});
    check(object("v1", "Pod", status), "Status", "Error");
}
