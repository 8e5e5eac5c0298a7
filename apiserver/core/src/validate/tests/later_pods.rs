//! What 1.36 and 1.37 change for pods.

use serde_json::{Value, json};

use super::{VALID, create_in, fields, in_container, patched, pod, release, update_in};

fn requesting(cpu: &str) -> Value {
    json!({"requests": {"cpu": cpu}})
}

fn with_init_container(mut container: Value) -> Value {
    container["name"] = "i".into();
    container["image"] = "i".into();
    json!({"initContainers": [container]})
}

/// A pod with requests of its own, whose one container has equal requests and limits.
fn pod_with_own_requests() -> Value {
    let amounts = json!({"cpu": "1", "memory": "1Gi"});
    let pod = pod(in_container(json!({"resources": {"limits": amounts}})));
    patched(&pod, json!({"spec": {"resources": {"requests": amounts}}}))
}

fn health_report(resource: &str, devices: Value) -> Value {
    let resources = json!([{"name": resource, "resources": devices}]);
    json!({"status": {"containerStatuses": [{"name": "c", "allocatedResourcesStatus": resources}]}})
}

#[test]
fn all_containers_may_restart_together_from_1_36() {
    let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}});
    let sent = pod(in_container(json!({"restartPolicy": "Never", "restartPolicyRules": [rule]})));
    assert_eq!(fields(create_in(release(35), sent.clone())), ["spec.containers[0].restartPolicyRules[0].action"]);

    let stored = create_in(release(36), sent).unwrap();
    let new_image = json!({"spec": in_container(json!({"image": "j"}))});
    assert_eq!(fields(update_in(release(35), &stored, "", new_image)), VALID);
}

#[test]
fn a_pods_own_cpu_and_memory_are_resized_from_1_36() {
    let own = json!({"resources": {"requests": {"cpu": "1", "memory": "1Gi"}}});
    let stored = create_in(release(35), pod(own)).unwrap();
    let resize = |minor, own: Value| update_in(release(minor), &stored, "resize", json!({"spec": {"resources": own}}));

    assert_eq!(resize(35, requesting("2")).unwrap(), stored);
    let resized = resize(36, requesting("2")).unwrap();
    assert_eq!(resized["spec"]["resources"]["requests"]["cpu"], "2");
    assert_eq!(resized["metadata"]["generation"], 2);

    assert_eq!(fields(resize(36, json!({"requests": {"cpu": null}}))), ["spec.resources.requests"]);
    assert_eq!(fields(resize(36, json!({"limits": {"hugepages-2Mi": "2Mi"}}))), ["spec"]);
    assert_eq!(fields(resize(36, json!({"limits": {"cpu": "1", "memory": "1Gi"}}))), ["spec"], "another QoS class");
    assert_eq!(fields(resize(36, Value::Null)), ["spec", "spec.resources"]);
    assert_eq!(resize(37, Value::Null).unwrap(), stored, "an older client does not know the field");
}

#[test]
fn an_init_container_is_resized_from_1_36_unless_that_would_restart_it() {
    let policy = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    let plain = pod(with_init_container(json!({"resources": requesting("1")})));
    let restarting = pod(with_init_container(json!({"resources": requesting("1"), "resizePolicy": policy})));
    let resize = |minor, sent: &Value| {
        let stored = create_in(release(35), sent.clone()).unwrap();
        let change = json!({"spec": with_init_container(json!({"resources": requesting("2")}))});
        fields(update_in(release(minor), &stored, "resize", change))
    };

    assert_eq!(resize(35, &plain), ["spec"]);
    assert_eq!(resize(36, &plain), VALID);
    assert_eq!(resize(36, &restarting), ["spec.initContainers[0]"]);
    assert_eq!(fields(create_in(release(36), restarting)), ["spec.initContainers[0].resizePolicy[0].restartPolicy"]);
}

#[test]
fn a_new_pod_gets_limits_of_its_own_from_1_37_and_a_stored_one_keeps_its_qos_class() {
    let new = create_in(release(37), pod_with_own_requests()).unwrap();
    assert_eq!(new["spec"]["resources"]["limits"], json!({"cpu": "1", "memory": "1Gi"}));
    assert_eq!(new["status"]["qosClass"], "Guaranteed");

    let earlier = create_in(release(36), pod_with_own_requests()).unwrap();
    assert_eq!(earlier["status"]["qosClass"], "Burstable");

    for (minor, stored) in [(37, earlier), (35, new)] {
        let updated = update_in(release(minor), &stored, "", json!({"metadata": {"labels": {"a": "b"}}})).unwrap();
        assert_eq!((&updated["spec"], &updated["status"]), (&stored["spec"], &stored["status"]));
    }
}

#[test]
fn a_status_has_the_pods_resources_and_the_health_of_its_devices_from_1_36() {
    let limits = json!({"resources": {"limits": {"example.com/gpu": "1"}}});
    let stored = create_in(release(35), pod(in_container(limits))).unwrap();
    let mut report =
        health_report("example.com/gpu", json!([{"resourceID": "a", "health": "Unhealthy", "message": "too hot"}]));
    report["status"]["allocatedResources"] = json!({"cpu": "1"});
    let status_in = |minor| update_in(release(minor), &stored, "status", report.clone()).unwrap()["status"].take();

    let before = status_in(35);
    assert_eq!(before["allocatedResources"], Value::Null);
    assert_eq!(before["containerStatuses"][0]["allocatedResourcesStatus"], Value::Null);

    let after = status_in(36);
    assert_eq!(after["allocatedResources"]["cpu"], "1");
    assert_eq!(after["containerStatuses"][0]["allocatedResourcesStatus"][0]["resources"][0]["message"], "too hot");
}

#[test]
fn a_health_report_names_the_containers_own_resources_and_each_device_once() {
    const FIELD: &str = "status.containerStatuses[0].allocatedResourcesStatus[0]";
    let mut spec = in_container(json!({"resources": {"claims": [{"name": "gpu", "request": "first"}]}}));
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": "shared"}]);
    let stored = create_in(release(37), pod(spec)).unwrap();
    let report =
        |pod: &Value, name, devices| fields(update_in(release(37), pod, "status", health_report(name, devices)));
    let healthy = json!({"resourceID": "a", "health": "Healthy"});

    assert_eq!(report(&stored, "claim:gpu/first", json!([healthy])), VALID);
    for name in ["claim:gpu", "example.com/gpu"] {
        assert_eq!(report(&stored, name, json!([healthy])), [format!("{FIELD}.name")]);
    }
    assert_eq!(
        report(&stored, "claim:gpu/first", json!([healthy, {"resourceID": "a", "health": "Fine"}])),
        [format!("{FIELD}.resources[1].health"), format!("{FIELD}.resources[1].resourceID")]
    );

    let partial = patched(&stored, json!({"spec": {"containers": null}}));
    assert_eq!(report(&partial, "claim:gpu/first", json!([healthy])), [format!("{FIELD}.name")]);

    let mut reported = patched(&partial, health_report("claim:gpu/first", json!([])));
    assert_eq!(report(&reported, "claim:gpu/first", json!([healthy])), VALID);
    reported["status"]["containerStatuses"][0]["name"] = json!("another");
    assert_eq!(report(&reported, "claim:gpu/first", json!([healthy])), [format!("{FIELD}.name")]);
}

#[test]
fn a_binding_ends_a_nomination_and_a_bound_pod_gets_no_new_one() {
    let nominate = json!({"status": {"nominatedNodeName": "a"}});
    let pending = create_in(release(37), pod(json!({}))).unwrap();
    let nominated = update_in(release(37), &pending, "status", nominate.clone()).unwrap();

    let binding = json!({"spec": {"nodeName": "a"}, "status": {"nominatedNodeName": null}});
    let bound = update_in(release(37), &nominated, "binding", binding).unwrap();

    assert_eq!((&bound["spec"]["nodeName"], &bound["status"]["nominatedNodeName"]), (&json!("a"), &Value::Null));
    assert!(update_in(release(37), &bound, "status", nominate).is_err());
}

#[test]
fn a_containers_user_may_have_any_id_of_the_kernel() {
    let stored = create_in(release(37), pod(json!({}))).unwrap();
    let accepts = |uid: i64| {
        let status = json!({"name": "c", "image": "i", "user": {"linux": {"uid": uid, "gid": 0}}});
        update_in(release(37), &stored, "status", json!({"status": {"containerStatuses": [status]}})).is_ok()
    };

    assert_eq!([-1, 0, 4_294_967_295, 4_294_967_296].map(accepts), [false, true, true, false]);
}

#[test]
fn a_status_without_its_claims_keeps_them_from_1_37() {
    let claims = json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}]});
    let mut stored = create_in(release(37), pod(claims)).unwrap();
    stored["status"]["resourceClaimStatuses"] = json!([{"name": "gpu", "resourceClaimName": "made"}]);
    let keeps = |minor| {
        let omitted = json!({"status": {"resourceClaimStatuses": null}});
        update_in(release(minor), &stored, "status", omitted).unwrap()["status"] == stored["status"]
    };

    assert_eq!([36, 37].map(keeps), [false, true]);
}

/// The fields that are rejected when the container `name` of a pod with `spec` runs again after it exited.
fn revive(spec: Value, statuses: &str, name: &str, exit_code: i32, restart_count: i32) -> Vec<String> {
    let report = |state: Value, count: i32| json!({"status": {statuses: [{"name": name, "image": "i", "restartCount": count, "state": state}]}});
    let created = create_in(release(37), pod(spec)).unwrap();
    let exit = report(json!({"terminated": {"exitCode": exit_code}}), 0);
    let ended = update_in(release(37), &created, "status", exit).unwrap();

    fields(update_in(release(37), &ended, "status", report(json!({"running": {}}), restart_count)))
}

#[test]
fn a_status_revives_only_a_container_that_may_restart() {
    let with = |policy: &str, container: Value| {
        let mut spec = in_container(container);
        spec["restartPolicy"] = policy.into();
        spec
    };
    let rule = |action: &str| {
        let rules = json!([{"action": action, "exitCodes": {"operator": "In", "values": [42]}}]);
        json!({"restartPolicy": "Never", "restartPolicyRules": rules})
    };

    for (spec, exit_code, restart_count, is_accepted) in [
        (with("Always", json!({})), 0, 0, true),
        (with("Never", json!({})), 1, 1, false),
        (with("OnFailure", json!({})), 0, 0, false),
        (with("OnFailure", json!({})), 1, 0, true),
        (with("OnFailure", json!({})), 0, 1, true),
        (with("Always", json!({"restartPolicy": "Never"})), 1, 0, false),
        (with("Never", rule("Restart")), 42, 0, true),
        (with("Never", rule("Restart")), 1, 0, false),
        (with("Never", rule("RestartAllContainers")), 0, 0, true),
    ] {
        let rejected = revive(spec.clone(), "containerStatuses", "c", exit_code, restart_count);
        let expected: &[&str] = if is_accepted { &[] } else { &["status.containerStatuses[0].state"] };
        assert_eq!(rejected, expected, "{spec} {exit_code} {restart_count}");
    }
}

#[test]
fn a_status_revives_a_sidecar_but_no_ephemeral_container() {
    let mut spec = with_init_container(json!({"restartPolicy": "Always"}));
    spec["restartPolicy"] = "Never".into();

    assert_eq!(revive(spec, "initContainerStatuses", "i", 0, 0), VALID);
    assert_eq!(
        revive(json!({}), "ephemeralContainerStatuses", "e", 1, 1),
        ["status.ephemeralContainerStatuses[0].state"]
    );
}

#[test]
fn a_binding_stores_no_label_or_annotation_that_an_update_could_not() {
    const COST: &str = "controller.kubernetes.io/pod-deletion-cost";
    let stored = create_in(release(37), pod(json!({}))).unwrap();
    let bind = |metadata: Value| {
        fields(update_in(release(37), &stored, "binding", json!({"metadata": metadata, "spec": {"nodeName": "n"}})))
    };

    assert_eq!(bind(json!({"labels": {"zone": "a"}, "annotations": {COST: "1"}})), VALID);
    assert_eq!(bind(json!({"labels": {"zone": "a b"}})), ["metadata.labels"]);
    assert_eq!(bind(json!({"annotations": {COST: "much"}})), [format!("metadata.annotations[{COST}]")]);
}
