//! Runs all controllers against the in-memory API server, and checks each request against the bootstrap policy.

use base64::Engine;
use serde_json::{Value, json};

use crate::{
    accounts,
    controllers::ALL_CONTROLLERS,
    engine_tests::start,
    fake::{Fake, PROCESS},
};

const CONTROLLER_ROLES: &str = include_str!("../../../apiserver/core/src/rbac/policy/controller-roles.txt");
const CLUSTER_ROLES: &str = include_str!("../../../apiserver/core/src/rbac/policy/cluster-roles.txt");
const NAMESPACED_ROLES: &str = include_str!("../../../apiserver/core/src/rbac/policy/namespaced.txt");
const LONG_AGO: &str = "2020-01-01T00:00:00Z";

/// The requests that the objects of [`populate`] must lead to, so that the test cannot pass by doing nothing.
const EXPECTED: &str = "
    replicaset-controller: create pods, patch pods, get replicasets, update replicasets/status
    replication-controller: create pods, update replicationcontrollers/status
    deployment-controller: create replicasets, update deployments/status
    daemon-set-controller: create pods, create controllerrevisions, update daemonsets/status
    statefulset-controller: create pods, create persistentvolumeclaims, update persistentvolumeclaims
    job-controller: create pods, update jobs/status
    ttl-after-finished-controller: delete jobs
    cronjob-controller: create jobs, update cronjobs/status
    endpoint-controller: create endpoints, get services, delete endpoints
    endpointslice-controller: create endpointslices
    endpointslicemirroring-controller: create endpointslices
    node-controller: patch nodes, patch nodes/status, patch pods/status, delete pods
    pod-garbage-collector: delete pods
    service-account-controller: create serviceaccounts
    root-ca-cert-publisher: create configmaps, update configmaps
    kube-controller-manager: create serviceaccounts/token, update secrets
    token-cleaner: delete secrets
    bootstrap-signer: update configmaps
    legacy-service-account-token-cleaner: patch secrets
    ttl-controller: patch nodes
    service-cidrs-controller: patch servicecidrs
    volumeattributesclass-protection-controller: update volumeattributesclasses
    resource-claim-controller: create resourceclaims, patch pods/status
    device-taint-eviction-controller: patch pods/status, delete pods, patch devicetaintrules/status
    kube-apiserver-serving-clustertrustbundle-publisher: create clustertrustbundles
    namespace-controller: deletecollection configmaps, update namespaces/status, update namespaces/finalize
    generic-garbage-collector: get configmaps, delete configmaps
    certificate-controller: create subjectaccessreviews, update certificatesigningrequests/approval
    certificate-controller: update certificatesigningrequests/status
    clusterrole-aggregation-controller: patch clusterroles
    horizontal-pod-autoscaler: update replicationcontrollers/scale, update horizontalpodautoscalers/status
    horizontal-pod-autoscaler: get apiservices
    resourcequota-controller: list resourcequotas, list configmaps, update resourcequotas/status
    disruption-controller: update poddisruptionbudgets/status
    persistent-volume-binder: update persistentvolumes, update persistentvolumes/status
    persistent-volume-binder: update persistentvolumeclaims, update persistentvolumeclaims/status
    ephemeral-volume-controller: create persistentvolumeclaims
    pvc-protection-controller: update persistentvolumeclaims
    pv-protection-controller: update persistentvolumes
    attachdetach-controller: delete volumeattachments
    local-volume-controller: create storageclasses, create csidrivers
    network-policy-controller: create configmaps
    dns-service-controller: create services
    service-controller: patch services/status";

/// The rules of an account's role, as the columns of their lines.
fn rules(account: &str) -> Vec<Vec<&'static str>> {
    let (text, role) = match account {
        PROCESS => (CLUSTER_ROLES, format!("role system:{account}")),
        "bootstrap-signer" => (NAMESPACED_ROLES, format!("role kube-public/system:controller:{account}")),
        "network-policy-controller" => {
            (NAMESPACED_ROLES, format!("role xebec-network-policy/system:controller:{account}"))
        }
        "token-cleaner" => (NAMESPACED_ROLES, format!("role kube-system/system:controller:{account}")),
        _ => (CONTROLLER_ROLES, format!("role {account}")),
    };
    let is_role = |line: &str| line.split(" since=").next() == Some(role.as_str());
    let lines = text.lines().skip_while(|line| !is_role(line)).skip(1).take_while(|line| !line.starts_with("role "));
    let lines = lines.map(|line| if line.trim() == "events" { "core | events | create patch update" } else { line });
    lines.map(|line| line.split('|').map(str::trim).collect()).collect()
}

fn is_allowed(request: &str) -> bool {
    let [account, verb, group, resource] = request.split(' ').collect::<Vec<_>>()[..] else { panic!("{request}") };
    let any_resource = resource.split_once('/').map(|(_, subresource)| format!("*/{subresource}")).unwrap_or_default();
    let has =
        |column: &str, wanted: &[&str]| column.split([' ', ',']).any(|word| word == "*" || wanted.contains(&word));
    let read = if matches!(verb, "get" | "list" | "watch") { "READ" } else { verb };
    rules(account).iter().any(|rule| {
        matches!(rule[..], [groups, resources, verbs] | [groups, resources, verbs, "cluster-info"]
            if has(groups, &[group]) && has(resources, &[resource, &any_resource]) && has(verbs, &[verb, read]))
    })
}

fn put(fake: &Fake, plural: &str, path: &str, mut object: Value) {
    let (namespace, name) = path.split_once('/').unwrap_or(("", path));
    object["metadata"]["name"] = json!(name);
    fake.put(plural, namespace, object);
}

fn populate_workloads(fake: &Fake) {
    let workload = |app: &str| {
        json!({ "metadata": { "generation": 1 }, "spec": { "replicas": 2, "selector": { "matchLabels": { "app": app } },
            "template": { "metadata": { "labels": { "app": app } }, "spec": { "containers": [] } } } })
    };
    let with = |mut object: Value, patch: Value| {
        json_patch::merge(&mut object, &patch);
        object
    };
    for (plural, path) in
        [("replicasets", "a/rs"), ("deployments", "a/deploy"), ("daemonsets", "a/ds"), ("jobs", "a/job")]
    {
        put(fake, plural, path, workload(&path[2..]));
    }
    put(fake, "pods", "a/adopted", json!({ "metadata": { "labels": { "app": "rs" } } }));
    let by_labels = json!({ "spec": { "selector": { "matchLabels": null, "app": "rc" } } });
    put(fake, "replicationcontrollers", "a/rc", with(workload("rc"), by_labels));
    let claims = json!({ "spec": { "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": {} }],
        "persistentVolumeClaimRetentionPolicy": { "whenDeleted": "Delete" } } });
    put(fake, "statefulsets", "a/sts", with(workload("sts"), claims));
    let finished = json!({ "spec": { "ttlSecondsAfterFinished": 0 },
        "status": { "conditions": [{ "type": "Complete", "status": "True", "lastTransitionTime": LONG_AGO }] } });
    put(fake, "jobs", "a/finished", with(workload("finished"), finished));
    let schedule = json!({ "schedule": "@yearly", "jobTemplate": { "spec": { "template": {} } } });
    put(fake, "cronjobs", "a/cron", json!({ "metadata": { "creationTimestamp": LONG_AGO }, "spec": schedule }));
    let target = json!({ "apiVersion": "v1", "kind": "ReplicationController", "name": "rc" });
    let cpu = json!({ "name": "cpu", "target": { "type": "Utilization", "averageUtilization": 50 } });
    let metrics = json!([{ "type": "Resource", "resource": cpu }]);
    let scaling =
        json!({ "spec": { "scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 3, "metrics": metrics } });
    put(fake, "horizontalpodautoscalers", "a/hpa", scaling);
    put(fake, "poddisruptionbudgets", "a/pdb", json!({ "spec": { "minAvailable": 1, "selector": {} } }));
    let volume = json!({ "name": "scratch", "ephemeral": { "volumeClaimTemplate": { "spec": {} } } });
    put(fake, "pods", "a/ephemeral", json!({ "spec": { "containers": [], "volumes": [volume] } }));
    put(fake, "pods", "a/evicted", json!({ "spec": { "containers": [], "nodeName": "tainted" } }));
    put(fake, "pods", "a/unbound", json!({ "metadata": { "deletionTimestamp": LONG_AGO } }));
}

fn populate_tokens_and_devices(fake: &Fake) {
    let config = json!({ "data": { "kubeconfig": "config", "jws-kubeconfig-stale0": "x" } });
    put(fake, "configmaps", "kube-public/cluster-info", config);
    let tracking = "kube-system/kube-apiserver-legacy-service-account-token-tracking";
    put(fake, "configmaps", tracking, json!({ "data": { "since": "2020-01-01" } }));
    put(fake, "serviceaccounts", "a/old", json!({ "secrets": [{ "name": "unused" }] }));
    let metadata =
        json!({ "creationTimestamp": LONG_AGO, "annotations": { "kubernetes.io/service-account.name": "old" } });
    put(fake, "secrets", "a/unused", json!({ "type": "kubernetes.io/service-account-token", "metadata": metadata }));
    put(fake, "servicecidrs", "range", json!({}));
    put(fake, "volumeattributesclasses", "gold", json!({ "driverName": "disk" }));
    put(fake, "resourceclaimtemplates", "a/gpu", json!({ "spec": { "spec": {} } }));
    let claims = json!([{ "name": "gpu", "resourceClaimTemplateName": "gpu" }]);
    put(fake, "pods", "a/devices", json!({ "spec": { "containers": [], "resourceClaims": claims } }));

    fake.serve_later_kinds(true);
    crate::later_tests::put_pod_with_device(fake);
    crate::later_tests::put_evicting_rule(fake);
}

pub(crate) fn populate(fake: &Fake) {
    populate_workloads(fake);
    populate_tokens_and_devices(fake);
    let deleted = json!({ "metadata": { "deletionTimestamp": LONG_AGO }, "spec": { "finalizers": ["kubernetes"] } });
    let owner = json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone" });
    let taint = |key: &str, effect: &str| json!({ "taints": [{ "key": key, "effect": effect }] });
    let key = xebec_pki::KeyAndRequest::generate("system:node:n", Some("system:nodes"), &[], &[]).unwrap();
    let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
    for (plural, path, object) in [
        ("namespaces", "a", json!({})),
        ("namespaces", "b", json!({})),
        ("configmaps", "b/kube-root-ca.crt", json!({ "data": { "ca.crt": "stale" } })),
        ("namespaces", "deleted", deleted),
        ("configmaps", "deleted/content", json!({})),
        ("configmaps", "a/dependent", json!({ "metadata": { "ownerReferences": [owner] } })),
        ("nodes", "n", json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }] } })),
        ("nodes", "tainted", json!({ "spec": taint("drain", "NoExecute") })),
        (
            "nodes",
            "new",
            json!({ "metadata": { "annotations": { "alpha.kubernetes.io/provided-node-ip": "192.0.2.9" } },
            "spec": taint("node.cloudprovider.kubernetes.io/uninitialized", "NoSchedule") }),
        ),
        ("services", "a/web", json!({ "spec": { "type": "LoadBalancer", "selector": { "app": "rs" } } })),
        ("services", "a/manual", json!({ "spec": {} })),
        ("endpoints", "a/manual", json!({ "subsets": [{ "addresses": [{ "ip": "192.0.2.8" }] }] })),
        (
            "endpoints",
            "a/leftover",
            json!({ "metadata": { "labels": { "endpoints.kubernetes.io/managed-by": "endpoint-controller" } } }),
        ),
        (
            "secrets",
            "a/token",
            json!({ "type": "kubernetes.io/service-account-token",
            "metadata": { "annotations": { "kubernetes.io/service-account.name": "default" } } }),
        ),
        (
            "secrets",
            "kube-system/expired",
            json!({ "type": "bootstrap.kubernetes.io/token", "data": { "expiration": encode(LONG_AGO) } }),
        ),
        (
            "certificatesigningrequests",
            "csr",
            json!({ "spec": { "request": encode(&key.request_pem), "usages": ["digital signature", "client auth"],
            "signerName": "kubernetes.io/kube-apiserver-client-kubelet" } }),
        ),
        ("namespaces", "xebec-network-policy", json!({})),
        ("networkpolicies", "a/deny", json!({ "spec": { "podSelector": {}, "policyTypes": ["Ingress"] } })),
        (
            "volumeattachments",
            &xebec_api::typed::csi::attachment_name("disk", "gone", "n"),
            json!({ "spec": { "attacher": "disk", "nodeName": "n", "source": { "persistentVolumeName": "gone" } } }),
        ),
        ("clusterroles", "part", json!({ "rules": [{ "verbs": ["get"] }] })),
        ("clusterroles", "whole", json!({ "aggregationRule": { "clusterRoleSelectors": [{}] } })),
        ("resourcequotas", "a/quota", json!({ "spec": { "hard": { "configmaps": "9" } } })),
        ("persistentvolumes", "pv", json!({ "spec": { "capacity": { "storage": "1Gi" } } })),
    ] {
        put(fake, plural, path, object);
    }
}

fn missing(fake: &Fake) -> Vec<String> {
    let expected = EXPECTED.lines().filter_map(|line| line.trim().split_once(": "));
    let expected = expected
        .flat_map(|(account, requests)| requests.split(", ").map(move |request| format!("{account} {request}")));
    let without_group = |request: &String| {
        let words: Vec<&str> = request.split(' ').collect();
        [words[0], words[1], words[3]].join(" ")
    };
    let seen: Vec<String> = fake.read(|state| state.audit.iter().map(without_group).collect());
    expected.filter(|request| !seen.contains(request)).collect()
}

#[tokio::test(start_paused = true)]
async fn every_request_of_a_controller_is_allowed_by_its_role() {
    let fake = Fake::new();
    populate(&fake);
    let names: Vec<&str> = ALL_CONTROLLERS.iter().map(|controller| controller.name).collect();
    let _cluster = start(&fake, &names);
    fake.wait_for("all expected requests", |fake| missing(fake).is_empty()).await;
    let denied: Vec<String> =
        fake.read(|state| state.audit.iter().filter(|request| !is_allowed(request)).cloned().collect());
    assert_eq!(denied, [""; 0]);
    assert!(!is_allowed("replicaset-controller get core secrets"));
}

#[test]
fn every_controller_has_a_role_that_the_expected_requests_exercise() {
    for account in ALL_CONTROLLERS.iter().filter_map(|controller| accounts::account(controller.name)) {
        assert!(!rules(account).is_empty(), "{account} has no role");
        assert!(EXPECTED.contains(&format!(" {account}: ")), "{account} is not exercised");
    }
}
