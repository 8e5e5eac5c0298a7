//! The verdicts that depend on the cluster's release.

use serde_json::{Value, json};
use xebec_api::{Features, GateSettings, Release, meta};

use super::{VALID, create_in, descriptor, fields, object, patched, pod, release, stateful_set, update_in};
use crate::cluster_version::rehearse_object;
use crate::context::{User, test_context};
use crate::registry::write::WriteRules;
use crate::validate::gated::later_fields;

const OLDEST: Release = Release::OLDEST;
const NEWEST: Release = Release::NEWEST;

fn network_policy(cidr: &str) -> Value {
    let spec = json!({"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": cidr}}]}]});
    object("networking.k8s.io/v1", "NetworkPolicy", spec)
}

fn pod_with_trust_bundle() -> Value {
    let source = json!({"clusterTrustBundle": {"name": "roots", "path": "ca.crt"}});
    pod(json!({"volumes": [{"name": "v", "projected": {"sources": [source]}}]}))
}

fn autoscaler(min_replicas: i32) -> Value {
    let metric = json!({"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}});
    let spec = json!({"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
        "minReplicas": min_replicas, "maxReplicas": 3, "metrics": [{"type": "External", "external": metric}]});
    object("autoscaling/v2", "HorizontalPodAutoscaler", spec)
}

fn rehearsal(object: &Value, from: Release, to: Release) -> Vec<String> {
    rehearse_object(&descriptor(object), object, Features::of(from), Features::of(to))
}

#[test]
fn a_nodes_declared_features_are_sorted_names_without_repeats() {
    let node = create_in(NEWEST, object("v1", "Node", json!({}))).unwrap();
    let declare = |release, features: &[&str]| {
        fields(update_in(release, &node, "status", json!({"status": {"declaredFeatures": features}})))
    };

    assert_eq!(declare(NEWEST, &["A", "B/part2"]), VALID);
    for invalid in [["B", "A"], ["A", "A"], ["A", "b"], ["A", "B/"]] {
        assert_eq!(declare(NEWEST, &invalid), ["status.declaredFeatures[1]"], "{invalid:?}");
        assert_eq!(declare(OLDEST, &invalid), VALID);
    }
}

#[test]
fn an_ambiguous_address_is_rejected_later_but_its_stored_object_stays_changeable() {
    let policy = network_policy("10.0.0.1/8");
    let alias = pod(json!({"hostAliases": [{"ip": "::ffff:10.0.0.1", "hostnames": ["a"]}]}));
    assert_eq!(fields(create_in(NEWEST, policy.clone())), ["spec.ingress[0].from[0].ipBlock.cidr"]);
    assert_eq!(fields(create_in(NEWEST, alias.clone())), ["spec.hostAliases[0].ip"]);
    assert_eq!(fields(create_in(OLDEST, alias)), VALID);

    let stored = create_in(OLDEST, policy).unwrap();
    assert_eq!(fields(update_in(NEWEST, &stored, "", json!({"spec": {"policyTypes": ["Ingress", "Egress"]}}))), VALID);

    let [finding] = &rehearsal(&stored, OLDEST, NEWEST)[..] else { panic!("expected one finding") };
    assert!(finding.starts_with("NetworkPolicy ns/x could not be created again: spec.ingress[0]"), "{finding}");
    assert!(rehearsal(&create_in(OLDEST, network_policy("10.0.0.0/8")).unwrap(), OLDEST, NEWEST).is_empty());
}

#[test]
fn a_gated_field_is_dropped_before_its_release_and_stays_where_it_is_stored() {
    const SOURCE: &str = "/spec/volumes/0/projected/sources/0/clusterTrustBundle";
    assert_eq!(create_in(OLDEST, pod_with_trust_bundle()).unwrap().pointer(SOURCE), None);

    let stored = create_in(NEWEST, pod_with_trust_bundle()).unwrap();
    let relabelled = update_in(OLDEST, &stored, "", json!({"metadata": {"labels": {"a": "b"}}})).unwrap();
    assert_eq!(relabelled.pointer(SOURCE).unwrap()["name"], "roots");

    let expected =
        "Pod ns/x uses spec.volumes[0].projected.sources[0].clusterTrustBundle, which new objects would lose";
    assert_eq!(rehearsal(&stored, NEWEST, OLDEST), [expected]);
}

#[test]
fn a_field_of_a_later_release_is_unknown_before_it() {
    let sent = pod(json!({"volumes": [{"name": "v", "emptyDir": {"mode": 448}}]}));
    let unknown = |release| later_fields(release, &meta::gvk(&sent).unwrap(), &sent);

    assert_eq!(unknown(OLDEST), ["spec.volumes[0].emptyDir.mode"]);
    assert!(unknown(NEWEST).is_empty());
    for release in Release::all() {
        assert_eq!(
            create_in(release, sent.clone()).unwrap()["spec"]["volumes"][0]["emptyDir"],
            json!({}),
            "it is alpha"
        );
    }
}

#[test]
fn a_service_name_may_begin_with_a_digit_later() {
    let service =
        patched(&object("v1", "Service", json!({"ports": [{"port": 80}]})), json!({"metadata": {"name": "1a"}}));

    assert_eq!(fields(create_in(OLDEST, service.clone())), ["metadata.name"]);
    assert_eq!(fields(create_in(NEWEST, service)), VALID);
}

#[test]
fn an_autoscaler_may_scale_to_zero_and_counts_generations_later() {
    assert_eq!(fields(create_in(OLDEST, autoscaler(0))), ["spec.minReplicas"]);
    assert_eq!(meta::generation(&create_in(OLDEST, autoscaler(1)).unwrap()), 0);

    let stored = create_in(NEWEST, autoscaler(0)).unwrap();
    let raise = json!({"spec": {"maxReplicas": 4}});
    assert_eq!(meta::generation(&update_in(NEWEST, &stored, "", raise.clone()).unwrap()), 2);
    assert_eq!(fields(update_in(OLDEST, &stored, "", raise)), VALID);
}

#[test]
fn an_autoscalers_annotations_in_v1_count_as_its_spec() {
    const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    let mut sent =
        object("autoscaling/v1", "HorizontalPodAutoscaler", json!({"scaleTargetRef": target, "maxReplicas": 3}));
    let policies = json!([{"Type": "Pods", "Value": 1, "PeriodSeconds": 60}]);
    let behavior = json!({"ScaleDown": {"SelectPolicy": "Max", "Policies": policies}});
    meta::set_annotation(&mut sent, BEHAVIOR, &behavior.to_string());
    let stored = create_in(NEWEST, sent).unwrap();

    let generation = |annotations: Value| {
        let patch = json!({"metadata": {"annotations": annotations}});
        meta::generation(&update_in(NEWEST, &stored, "", patch).unwrap())
    };

    assert_eq!(generation(json!({"note": "a"})), 1);
    assert_eq!(generation(json!({BEHAVIOR: null})), 2);
}

#[test]
fn a_migration_that_has_ended_stays_so() {
    let migration =
        object("storagemigration.k8s.io/v1", "StorageVersionMigration", json!({"resource": {"resource": "foo"}}));
    let report = |old: &Value, kind: &str, status: &str| {
        let condition =
            json!({"type": kind, "status": status, "reason": "Done", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        update_in(NEWEST, old, "status", json!({"status": {"conditions": [condition]}}))
    };
    let ended = report(&create_in(NEWEST, migration).unwrap(), "Succeeded", "True").unwrap();

    assert_eq!(fields(report(&ended, "Other", "True")), VALID);
    assert_eq!(fields(report(&ended, "Succeeded", "False")), ["status.conditions"]);
    assert_eq!(fields(report(&ended, "Failed", "True")), ["status.conditions"]);
}

#[test]
fn a_later_default_makes_no_new_generation() {
    const FIELD: &str = "/spec/updateStrategy/rollingUpdate/maxUnavailable";
    let labels = json!({"app": "a"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let set = object("apps/v1", "StatefulSet", json!({"selector": {"matchLabels": labels}, "template": template}));
    assert_eq!(create_in(NEWEST, set.clone()).unwrap().pointer(FIELD), Some(&json!(1)));

    let stored = create_in(OLDEST, set).unwrap();
    assert_eq!(stored.pointer(FIELD), None);
    let updated = update_in(NEWEST, &stored, "", json!({})).unwrap();
    assert_eq!((updated.pointer(FIELD), meta::generation(&updated)), (Some(&json!(1)), 1));
}

#[test]
fn a_suspended_job_may_be_resized_later_once_its_pods_are_gone() {
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}});
    let mut job = create_in(NEWEST, object("batch/v1", "Job", json!({"suspend": true, "template": template}))).unwrap();
    let change = |container: Value| json!({"spec": {"template": {"spec": {"containers": [container]}}}});
    let resize = change(json!({"name": "c", "resources": {"requests": {"cpu": "1"}}}));

    assert_eq!(fields(update_in(OLDEST, &job, "", resize.clone())), ["spec.template"]);
    assert_eq!(fields(update_in(NEWEST, &job, "", resize.clone())), VALID);
    assert_eq!(fields(update_in(NEWEST, &job, "", change(json!({"name": "c", "image": "j"})))), ["spec.template.spec"]);

    job["status"] = json!({"active": 1});
    assert_eq!(fields(update_in(NEWEST, &job, "", resize)), ["spec.template"]);
}

#[test]
fn a_rule_is_replaced_from_the_release_that_reports_it_otherwise() {
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "x"},
        "provisioner": "example.com/a"});
    let stored = create_in(OLDEST, class).unwrap();

    for (minor, expected) in [
        (35, "provisioner: Forbidden: updates to provisioner are forbidden."),
        (36, r#"provisioner: Invalid value: "example.com/b": field is immutable"#),
        (37, "provisioner: Invalid value: null: field is immutable"),
    ] {
        let rejection = update_in(release(minor), &stored, "", json!({"provisioner": "example.com/b"})).unwrap_err();
        assert!(rejection.message.ends_with(&format!("is invalid: {expected}")), "{}", rejection.message);
    }
}

#[test]
fn errors_name_a_stateful_sets_fixed_field_and_an_owners_index_later() {
    let set = create_in(OLDEST, stateful_set()).unwrap();
    let rename = json!({"spec": {"serviceName": "other"}});
    assert_eq!(fields(update_in(OLDEST, &set, "", rename.clone())), ["spec"]);
    assert_eq!(fields(update_in(NEWEST, &set, "", rename)), ["spec.serviceName"]);

    let mut owned = pod(json!({}));
    owned["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "Node", "uid": "1"}]);
    assert_eq!(fields(create_in(OLDEST, owned.clone())), ["metadata.ownerReferences.name"]);
    assert_eq!(fields(create_in(NEWEST, owned)), ["metadata.ownerReferences[0].name"]);
}

#[test]
fn external_addresses_get_a_warning_and_a_static_name_is_reserved_later() {
    let warnings = |minor, object: &Value| {
        WriteRules::new(&descriptor(object), Features::of(release(minor))).warnings(object, None).len()
    };

    let service = object("v1", "Service", json!({"externalIPs": ["192.0.2.1"]}));
    assert_eq!([warnings(35, &service), warnings(36, &service)], [0, 1]);

    let webhooks = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "a.static.k8s.io"}});
    let stored = create_in(release(36), webhooks.clone()).unwrap();
    assert_eq!([warnings(35, &stored), warnings(36, &stored)], [0, 1]);
    assert_eq!(fields(create_in(release(37), webhooks)), ["metadata.name"]);
    assert_eq!(fields(update_in(release(37), &stored, "", json!({"metadata": {"labels": {"a": "b"}}}))), VALID);
}

#[test]
fn a_new_expression_calls_only_what_the_minimum_compatibility_version_has() {
    let webhook = json!({"name": "a.example.com", "clientConfig": {"url": "https://example.com"}, "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "matchConditions": [{"name": "c", "expression": "['a'].includes(request.name)"}]});
    let sent = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "x"}, "webhooks": [webhook]});
    assert_eq!(fields(create_in(release(37), sent.clone())), ["webhooks[0].matchConditions[0].expression"]);

    let features = Features { release: release(37), settings: GateSettings::compatible_with(Some(37)) };
    let mut stored = sent.clone();
    let ctx = test_context(User::default());
    WriteRules::new(&descriptor(&sent), features).before_create(&mut stored, "", &ctx, 0).unwrap();

    let change = json!({"webhooks": [{"name": "a.example.com", "timeoutSeconds": 5}]});
    assert_eq!(fields(update_in(OLDEST, &stored, "", change)), VALID);
}

#[test]
fn a_rehearsal_names_the_defaults_of_an_object_and_of_its_pods() {
    let amounts = json!({"cpu": "1", "memory": "1Gi"});
    let spec = json!({"resources": {"requests": amounts, "limits": {"cpu": "1"}}, "restartPolicy": "Never",
        "containers": [{"name": "c", "image": "i", "resources": {"limits": amounts}}]});
    let job = create_in(OLDEST, object("batch/v1", "Job", json!({"template": {"spec": spec}}))).unwrap();
    assert_eq!(
        rehearsal(&job, OLDEST, NEWEST),
        [
            r#"Job ns/x makes pods that would get the default spec.resources.limits.memory: "1Gi""#,
            r#"Job ns/x makes pods that would get the default status.qosClass: "Guaranteed""#,
        ]
    );
    assert!(
        rehearsal(&job, NEWEST, OLDEST)[0].contains("would no longer get the default spec.resources.limits.memory")
    );

    let driver = object("storage.k8s.io/v1", "CSIDriver", json!({}));
    let expected =
        "CSIDriver ns/x would get the default spec.preventPodSchedulingIfMissing: false if it were created again";
    assert_eq!(rehearsal(&create_in(OLDEST, driver.clone()).unwrap(), OLDEST, NEWEST), [expected]);
    assert!(rehearsal(&create_in(NEWEST, driver).unwrap(), NEWEST, OLDEST).is_empty());
}

#[test]
fn a_rehearsal_of_lowering_names_a_sysctl_that_pod_security_would_reject_and_no_status() {
    let sysctl = json!({"name": "net.ipv4.tcp_notsent_lowat", "value": "1"});
    let mut stored = create_in(NEWEST, pod(json!({"securityContext": {"sysctls": [sysctl]}}))).unwrap();
    stored["status"]["allocatedResources"] = json!({"cpu": "1"});

    let expected =
        r#"Pod ns/x would violate PodSecurity "baseline:latest": forbidden sysctls (net.ipv4.tcp_notsent_lowat)"#;
    assert_eq!(rehearsal(&stored, NEWEST, OLDEST), [expected]);
}

#[test]
fn a_dropped_field_gets_a_warning() {
    let warnings = |release: Release, mut object: Value| {
        let descriptor = descriptor(&object);
        let recorder = crate::Recorder::default();
        let rules = WriteRules::new(&descriptor, Features::of(release)).recording(&recorder);
        rules.before_create(&mut object, "ns", &test_context(User::default()), 0).unwrap();
        recorder.warnings()
    };
    let in_gang = pod(json!({"workloadRef": {"name": "train", "podGroup": "all"}}));
    let bundle = "spec.volumes[0].projected.sources[0].clusterTrustBundle is dropped: the feature ClusterTrustBundleProjection is off";

    assert_eq!(warnings(NEWEST, in_gang), ["spec.workloadRef is dropped: its feature is off"]);
    assert_eq!(warnings(OLDEST, pod_with_trust_bundle()), [bundle]);
    assert!(warnings(NEWEST, pod_with_trust_bundle()).is_empty());
}
