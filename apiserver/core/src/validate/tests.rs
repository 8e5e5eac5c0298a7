//! The verdicts of a stock API server on creates and updates, through the descriptor as the server uses it.

use serde_json::{Value, json};
use xebec_api::{Features, GroupVersionKind, Release, Status, meta};

use crate::context::{User, test_context};
use crate::registry::write::WriteRules;
use crate::registry::{ResourceDescriptor, StatusRule};

mod devices;
mod later_pods;
mod releases;

const VALID: [&str; 0] = [];

fn descriptor(object: &Value) -> ResourceDescriptor {
    let gvk: GroupVersionKind = meta::gvk(object).unwrap();
    let namespaced = !matches!(gvk.kind.as_str(), "Node" | "ValidatingWebhookConfiguration");
    ResourceDescriptor::new(gvk, "things", namespaced, StatusRule::Subresource)
}

fn object(api_version: &str, kind: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "x"}, "spec": spec})
}

fn patched(object: &Value, patch: Value) -> Value {
    crate::patch::strategic_merge_patch(&meta::gvk(object).unwrap(), object, &patch).unwrap()
}

fn create(object: Value) -> Result<Value, Status> {
    create_in(Release::OLDEST, object)
}

fn create_in(release: Release, mut object: Value) -> Result<Value, Status> {
    let descriptor = descriptor(&object);
    let rules = WriteRules::new(&descriptor, Features::of(release));
    rules.before_create(&mut object, "ns", &test_context(User::default()), 0).map(|()| object)
}

fn update(old: &Value, subresource: &str, patch: Value) -> Result<Value, Status> {
    update_in(Release::OLDEST, old, subresource, patch)
}

fn update_in(release: Release, old: &Value, subresource: &str, patch: Value) -> Result<Value, Status> {
    let descriptor = descriptor(old);
    let rules = WriteRules::new(&descriptor, Features::of(release));

    let mut new = patched(old, patch);
    rules.default(&mut new);
    rules.before_update(&mut new, old, subresource).map(|()| new)
}

/// The fields that a result's causes name.
fn fields(result: Result<Value, Status>) -> Vec<String> {
    let status = result.err().map(|status| status.to_value()).unwrap_or_default();
    assert!(status.is_null() || status["code"] == 422, "{status}");
    meta::list_at(&status, &["details", "causes"])
        .iter()
        .map(|cause| meta::str_at(cause, &["field"]).to_owned())
        .collect()
}

fn pod(spec: Value) -> Value {
    let base = json!({"volumes": [{"name": "v"}], "containers": [{"name": "c", "image": "i"}]});
    patched(&object("v1", "Pod", base), json!({"spec": spec}))
}

fn in_container(mut fields: Value) -> Value {
    fields["name"] = "c".into();
    json!({"containers": [fields]})
}

fn release(minor: u32) -> Release {
    Release::of_minor(minor).unwrap()
}

#[test]
fn what_a_pod_hands_to_files_and_the_kernel_is_validated() {
    let context = |context: Value| json!({"securityContext": context});
    let mount =
        |key: &str, value: &str| in_container(json!({"volumeMounts": [{"name": "v", "mountPath": "/v", key: value}]}));
    let file = |path: &str| json!({"volumes": [{"name": "f", "secret": {"secretName": "s", "items": [{"key": "k", "path": path}]}}]});

    assert_eq!(fields(create(pod(json!({"dnsConfig": {"searches": [".", "_a.b."]}})))), VALID);

    for (spec, field) in [
        (json!({"hostAliases": [{"ip": "192.0.2.1", "hostnames": ["a\nb"]}]}), "hostAliases[0].hostnames[0]"),
        (json!({"dnsConfig": {"searches": ["a\nb"]}}), "dnsConfig.searches[0]"),
        (json!({"dnsConfig": {"options": [{"name": "a", "value": "1\nnameserver x"}]}}), "dnsConfig.options[0].value"),
        (context(json!({"seccompProfile": {"type": "runtimedefault"}})), "securityContext.seccompProfile.type"),
        (
            context(json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "../x"}})),
            "securityContext.seccompProfile.localhostProfile",
        ),
        (
            context(json!({"appArmorProfile": {"type": "Localhost"}})),
            "securityContext.appArmorProfile.localhostProfile",
        ),
        (context(json!({"runAsUser": 4_294_967_296_u64})), "securityContext.runAsUser"),
        (mount("mountPropagation", "Bidirectional"), "containers[0].volumeMounts.mountPropagation"),
        (mount("subPathExpr", "a/../../b"), "containers[0].volumeMounts.subPathExpr"),
        (file("..data"), "volumes[0].secret.items[0].path"),
        (file("/etc/passwd"), "volumes[0].secret.items[0].path"),
        (json!({"volumes": [{"name": "v", "emptyDir": {}, "secret": {}}]}), "volumes[0].secret"),
        (json!({"ephemeralContainers": [{"name": "e", "image": "i"}]}), "ephemeralContainers"),
        (in_container(json!({"livenessProbe": {}})), "containers[0].livenessProbe"),
        (in_container(json!({"env": [{"name": "A=B"}]})), "containers[0].env[0].name"),
        (
            in_container(json!({"resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "2"}}})),
            "containers[0].resources.requests",
        ),
    ] {
        assert_eq!(fields(create(pod(spec))), [format!("spec.{field}")]);
    }
}

#[test]
fn only_the_invalid_sysctls_are_named() {
    let sysctls = ["foo-", "kernel.shmmax", "safe-and-unsafe", "bar.."].map(|name| json!({"name": name, "value": "1"}));
    let message = create(pod(json!({"securityContext": {"sysctls": sysctls}}))).unwrap_err().message;
    assert!(message.contains(r#"Invalid value: "foo-""#) && message.contains(r#"Invalid value: "bar..""#), "{message}");
    assert!(!message.contains("safe-and-unsafe") && !message.contains("kernel.shmmax"), "{message}");
}

#[test]
fn a_pod_changes_in_few_ways() {
    let toleration = |seconds: i64| json!({"tolerations": [{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}]});
    let old = create(pod(toleration(5))).unwrap();
    let change = |subresource: &str, spec: Value| fields(update(&old, subresource, json!({"spec": spec})));
    let debugger = |name: &str| json!({"ephemeralContainers": [{"name": name, "image": "i"}]});
    assert_eq!(change("", in_container(json!({"image": "other"}))), VALID);
    assert_eq!(change("", toleration(9)), VALID);
    assert_eq!(change("", in_container(json!({"command": ["x"]}))), ["spec"]);
    assert_eq!(change("", debugger("e")), ["spec"]);
    assert_eq!(change("ephemeralcontainers", debugger("../x")), ["spec.ephemeralContainers[0].name"]);
    assert_eq!(change("ephemeralcontainers", debugger("c")), ["spec.ephemeralContainers[0].name"]);
    let debugged = update(&old, "ephemeralcontainers", json!({"spec": debugger("e")})).unwrap();
    let removed = update(&debugged, "ephemeralcontainers", json!({"spec": {"ephemeralContainers": null}}));
    assert_eq!(fields(removed), ["spec.ephemeralContainers"]);
}

#[test]
fn a_resize_keeps_the_qos_class_and_all_but_cpu_and_memory() {
    let requests = |requests: Value| in_container(json!({"resources": {"requests": requests}}));
    let old = create(pod(requests(json!({"cpu": "1", "memory": "1Gi"})))).unwrap();
    let resize = |spec: Value| fields(update(&old, "resize", json!({"spec": spec})));
    assert_eq!(resize(requests(json!({"cpu": "2"}))), VALID);
    assert_eq!(resize(requests(json!({"cpu": null}))), ["spec.containers[0].resources.requests"]);
    assert_eq!(resize(requests(json!({"ephemeral-storage": "1Gi"}))), ["spec"]);
    assert_eq!(resize(in_container(json!({"resources": {"limits": {"cpu": "1", "memory": "1Gi"}}}))), ["spec"]);
}

fn stateful_set() -> Value {
    let container = json!({"name": "c", "image": "i", "env": [], "volumeMounts": [{"name": "data", "mountPath": "/d"}],
        "resources": {"requests": {"cpu": 0.5, "memory": "1024Mi"}}});
    let claim = json!({"metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [container]}});
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template, "volumeClaimTemplates": [claim]});
    object("apps/v1", "StatefulSet", spec)
}

#[test]
fn a_stateful_set_mounts_its_claim_templates_and_scales_after_being_stored() {
    let created = create(stateful_set()).unwrap();
    let container = &created["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(
        (&container["resources"]["requests"], container.get("env")),
        (&json!({"cpu": "500m", "memory": "1Gi"}), None)
    );
    let gvk = meta::gvk(&created).unwrap();
    let stored = xebec_api::codec::decode_any(&xebec_api::codec::encode_envelope(&gvk, &created).unwrap()).unwrap();
    assert_eq!(update(&stored, "", stateful_set()).unwrap(), created, "the same manifest changes nothing");
    assert_eq!(meta::generation(&update(&stored, "scale", json!({"spec": {"replicas": 3}})).unwrap()), 2);
    assert_eq!(fields(update(&stored, "", json!({"spec": {"serviceName": "other"}}))), ["spec"]);
}

#[test]
fn a_stored_object_stays_changeable_where_it_was_invalid_already() {
    let mut old = create(stateful_set()).unwrap();
    let aliases = |ips: &[&str]| Value::from_iter(ips.iter().map(|ip| json!({"ip": ip})));
    old["spec"]["template"]["spec"]["hostAliases"] = aliases(&["bad"]);
    let with = |ips: &[&str]| json!({"spec": {"template": {"spec": {"hostAliases": aliases(ips)}}}});
    assert_eq!(fields(update(&old, "", json!({"spec": {"replicas": 2}}))), VALID);
    assert_eq!(fields(update(&old, "", with(&["192.0.2.1"]))), VALID, "the invalid item has another index");
    assert_eq!(fields(update(&old, "", with(&["worse"]))), ["spec.template.spec.hostAliases[0].ip"]);
    old["spec"]["template"]["spec"]["hostAliases"] = aliases(&["bad"; 2000]);
    assert_eq!(fields(update(&old, "", json!({"metadata": {"finalizers": ["a.io/b"]}}))), VALID);
}

#[test]
fn a_service_keeps_its_address_and_drops_what_its_new_type_cannot_have() {
    let spec = json!({"type": "NodePort", "clusterIP": "10.96.0.7", "ports": [{"port": 80, "nodePort": 30080}]});
    let old = create(object("v1", "Service", spec)).unwrap();
    let kept = update(&old, "", json!({"spec": {"clusterIP": null, "clusterIPs": null}})).unwrap();
    assert_eq!(kept, old);
    assert_eq!(fields(update(&old, "", json!({"spec": {"clusterIP": "10.96.0.8"}}))), ["spec.clusterIPs[0]"]);
    let name = update(&old, "", json!({"spec": {"type": "ExternalName", "externalName": "db.example"}})).unwrap();
    let ports = json!([{"port": 80, "protocol": "TCP", "targetPort": 80}]);
    assert_eq!(
        name["spec"],
        json!({"type": "ExternalName", "externalName": "db.example", "sessionAffinity": "None", "ports": ports})
    );
    assert_eq!(fields(update(&name, "", json!({"spec": {"type": "ClusterIP", "externalName": null}}))), VALID);
    let ranges = json!({"spec": {"type": "LoadBalancer", "loadBalancerSourceRanges": [" 10.0.0.0/8", "10.0.0.1"]}});
    assert_eq!(fields(update(&old, "", ranges)), ["spec.LoadBalancerSourceRanges[1]"]);
}

#[test]
fn a_webhook_has_rules_that_can_match_and_an_https_address() {
    let check = |change: Value| {
        let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
        let hook = json!({"name": "a.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"url": "https://example.com:8443/a"}, "rules": [rule]});
        let mut configuration =
            object("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", Value::Null);
        configuration["webhooks"] = json!([crate::patch::merge_patch(&hook, &change).unwrap()]);
        fields(create(configuration))
    };
    assert_eq!(check(json!({})), VALID);
    for url in ["http://example.com", "https://user@example.com", "https://example.com/?a", "https:///a"] {
        assert_eq!(check(json!({"clientConfig": {"url": url}})), ["webhooks[0].clientConfig.url"], "{url}");
    }
    let rule = json!({"operations": ["*", "CREATE"], "apiGroups": [""], "resources": ["pods/*", "pods/log"]});
    let expected = ["apiVersions", "operations", "resources[1]"].map(|field| format!("webhooks[0].rules[0].{field}"));
    assert_eq!(check(json!({"rules": [rule]})), expected);
}

#[test]
fn a_node_is_created_with_its_status_and_other_kinds_are_not() {
    let mut node = object("v1", "Node", json!({"podCIDR": "10.244.1.0/24"}));
    node["status"] = json!({"capacity": {"cpu": "4"}});
    let node = create(node).unwrap();
    assert_eq!(
        (&node["status"]["allocatable"]["cpu"], &node["spec"]["podCIDRs"]),
        (&json!("4"), &json!(["10.244.1.0/24"]))
    );
    let set = create(patched(&stateful_set(), json!({"status": {"replicas": 3}}))).unwrap();
    assert_eq!(set["status"], json!({"replicas": 0, "availableReplicas": 0}));
    assert_eq!(
        fields(update(&set, "status", json!({"status": {"replicas": 1, "readyReplicas": 2}}))),
        ["status.readyReplicas"]
    );
}

#[test]
fn the_errors_of_one_object_are_bounded() {
    let containers = vec![json!({}); 2000];
    assert_eq!(fields(create(object("v1", "Pod", json!({"containers": containers})))).len(), super::cursor::ERRORS_MAX);
}

#[test]
fn a_field_behind_a_disabled_gate_is_dropped_not_validated() {
    let created = create(pod(json!({"workloadRef": {"name": "NOT VALID"}}))).unwrap();
    assert_eq!(created["spec"].get("workloadRef"), None);
}

#[test]
fn an_unqualified_finalizer_is_rejected_only_on_the_older_kinds() {
    let finalizer = json!({"metadata": {"finalizers": ["plain"]}});
    assert_eq!(fields(create(patched(&pod(json!({})), finalizer.clone()))).len(), 1);
    let lease = object("coordination.k8s.io/v1", "Lease", json!({}));
    assert_eq!(fields(create(patched(&lease, finalizer))), VALID);
}

#[test]
fn a_claim_drops_a_data_source_that_is_neither_claim_nor_snapshot() {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
        "dataSource": {"kind": "Other", "name": "x"}});
    assert_eq!(create(object("v1", "PersistentVolumeClaim", spec)).unwrap()["spec"].get("dataSource"), None);
}

#[test]
fn a_deployments_annotations_make_a_generation_except_its_revision() {
    let labels = json!({"a": "b"});
    let template = json!({"metadata": {"labels": labels}, "spec": pod(json!({}))["spec"]});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    let old = create(object("apps/v1", "Deployment", spec)).unwrap();
    let annotated = |key: &str| update(&old, "", json!({"metadata": {"annotations": {key: "1"}}})).unwrap();
    assert_eq!(meta::generation(&annotated("note")), 2);
    assert_eq!(meta::generation(&annotated("deployment.kubernetes.io/revision")), 1);
}

#[test]
fn an_empty_class_annotation_may_be_removed_from_a_claim() {
    let mut claim = object(
        "v1",
        "PersistentVolumeClaim",
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}, "storageClassName": ""}),
    );
    let key = "volume.beta.kubernetes.io/storage-class";
    claim["metadata"]["annotations"] = json!({key: ""});
    let claim = create(claim).unwrap();
    assert_eq!(fields(update(&claim, "", json!({"metadata": {"annotations": {key: null}}}))), VALID);
    assert_eq!(fields(update(&claim, "", json!({"metadata": {"annotations": {key: "fast"}}}))).len(), 1);
}

#[test]
fn a_runtime_classes_overhead_is_not_rounded() {
    let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "x"}, "handler": "h",
        "overhead": {"podFixed": {"cpu": "0.00150"}}});
    assert_eq!(create(class).unwrap()["overhead"]["podFixed"]["cpu"], "1500u");
}

fn device_claim(expression: &str) -> Value {
    let exactly = json!({"deviceClassName": "gpu", "selectors": [{"cel": {"expression": expression}}]});
    object("resource.k8s.io/v1", "ResourceClaim", json!({"devices": {"requests": [{"name": "r", "exactly": exactly}]}}))
}

#[test]
fn a_device_selector_is_type_checked_and_bounded() {
    assert_eq!(fields(create(device_claim("cel.bind(a, device.attributes['a.test'], a.fast)"))), VALID);

    let expensive = format!("{}true))))", "device.attributes.all(x, ".repeat(4));
    for expression in ["cel.bind(a, device.typo, a)", "device.driver", &expensive, &format!("true{:11000}", "")] {
        let expected = ["spec.devices.requests[0].exactly.selectors[0].cel.expression"];
        assert_eq!(fields(create(device_claim(expression))), expected, "{expression}");
    }
}

#[test]
fn a_claims_status_follows_its_allocation() {
    let status = |old: &Value, status: Value| update(old, "status", json!({"status": status}));
    let device = json!({"driver": "a.test", "pool": "p", "device": "d"});
    let result = json!({"request": "r", "driver": "a.test", "pool": "p", "device": "d"});
    let allocation = |count| json!({"allocation": {"devices": {"results": vec![&result; count]}}});
    let claim = create(device_claim("true")).unwrap();
    assert_eq!(fields(status(&claim, allocation(33))), ["status.allocation.devices.results"]);

    let mut allocated = status(&claim, allocation(1)).unwrap();
    assert_eq!(fields(status(&allocated, json!({"devices": [device, device]}))), ["status.devices[1]"]);
    let reported = status(&allocated, json!({"devices": [device]})).unwrap();
    assert_eq!(status(&reported, json!({"allocation": null})).unwrap()["status"], json!({}));

    let reservation = json!({"reservedFor": [{"resource": "pods", "name": "p", "uid": "1"}]});
    assert_eq!(fields(status(&allocated, reservation.clone())), VALID);
    allocated["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    assert_eq!(fields(status(&allocated, reservation)), ["status.reservedFor"]);
}

#[test]
fn a_secondary_cluster_ip_may_be_added_or_released_but_not_changed() {
    let service = |addresses: Value| object("v1", "Service", json!({"clusterIPs": addresses}));
    let single = service(json!(["10.0.0.5"]));
    let dual = service(json!(["10.0.0.5", "fd00::5"]));
    assert!(super::update(&dual, &single).is_empty());
    assert!(super::update(&single, &dual).is_empty());

    let errors = super::update(&service(json!(["10.0.0.5", "fd00::6"])), &dual);
    let rejected: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
    assert_eq!(rejected, ["spec.clusterIPs[1]"]);
}
