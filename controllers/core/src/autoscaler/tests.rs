use serde_json::{Value, json};

use super::*;
use crate::resource::Resource;

const MIB: f64 = 1024.0 * 1024.0;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + seconds).unwrap()
}

fn pod(name: &str, ready: bool) -> Arc<CachedPod> {
    let status = if ready { "True" } else { "False" };
    let pod = json!({
        "metadata": {"name": name, "namespace": "n", "uid": name},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "200m", "memory": "100Mi"}}}]},
        "status": {
            "phase": "Running",
            "startTime": at(-10).to_string(),
            "conditions": [{"type": "Ready", "status": status}],
        },
    });
    Arc::new(serde_json::from_value(pod).unwrap())
}

/// `pods` that use that much of a processor each; `None`: nothing is known.
fn observed(spec: Value, pods: &[Option<f64>]) -> Observed {
    let autoscaler = json!({
        "metadata": {"name": "web", "namespace": "n", "generation": 1},
        "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
            "minReplicas": 1, "maxReplicas": 10,
            "metrics": [{
                "type": "Resource",
                "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}},
            }],
        },
    });
    let mut autoscaler = autoscaler;
    for (field, value) in spec.as_object().unwrap() {
        autoscaler["spec"][field] = value.clone();
    }
    let name = |index: usize| format!("web-{index}");
    let usage = |cpu: f64| BTreeMap::from([("c".to_owned(), Usage { cpu_milli: Some(cpu), memory_bytes: 80.0 * MIB })]);
    Observed {
        autoscaler: Arc::new(serde_json::from_value(autoscaler).unwrap()),
        scale: Ok(Scale {
            target: Target {
                resource: Resource::of::<k8s_openapi::api::apps::v1::Deployment>(),
                namespace: Some("n".to_owned()),
                name: "web".to_owned(),
            },
            body: json!({"spec": {"replicas": pods.len()}}),
        }),
        usage: pods.iter().enumerate().filter_map(|(index, cpu)| Some((name(index), usage((*cpu)?)))).collect(),
        pods: (0..pods.len()).map(|index| pod(&name(index), true)).collect(),
        past: ScaleHistory::default(),
        now: at(0),
        metrics: BTreeMap::new(),
        rivals: Vec::new(),
        failure: None,
    }
}

/// The replicas asked for, and the status written.
fn outcome(observed: &Observed) -> (Option<i64>, Value) {
    let (mut replicas, mut status) = (None, Value::Null);
    for action in reconcile(observed).0 {
        match action {
            Action::Update { subresource: Some("scale"), body, .. } => replicas = body["spec"]["replicas"].as_i64(),
            Action::Update { subresource: Some("status"), body, .. } => status = body["status"].clone(),
            Action::Event { .. } | Action::Wake { .. } => {}
            other => panic!("{other}"),
        }
    }
    (replicas, status)
}

fn reason<'a>(status: &'a Value, condition: &str) -> &'a str {
    let all = status["conditions"].as_array().unwrap();
    all.iter().find(|each| each["type"] == condition).map_or("", |found| found["reason"].as_str().unwrap())
}

#[test]
fn pods_follow_their_use() {
    // 200m of 200m requested is twice the target of 50 %.
    let (replicas, status) = outcome(&observed(json!({}), &[Some(200.0), Some(200.0)]));
    assert_eq!(replicas, Some(4));
    let current = &status["currentMetrics"][0]["resource"];
    assert_eq!(current, &json!({"name": "cpu", "current": {"averageUtilization": 100, "averageValue": "200m"}}));
    assert_eq!(status["desiredReplicas"], 4);
    assert_eq!(reason(&status, "AbleToScale"), "SucceededRescale");
    assert_eq!(reason(&status, "ScalingActive"), "ValidMetricFound");
    assert_eq!(outcome(&observed(json!({}), &[Some(105.0), Some(104.0)])).0, None, "within the tolerance");
    let (replicas, status) = outcome(&observed(json!({"maxReplicas": 3}), &[Some(200.0), Some(200.0)]));
    assert_eq!((replicas, reason(&status, "ScalingLimited")), (Some(3), "TooManyReplicas"));
    let memory = json!({"metrics": [{
        "type": "ContainerResource",
        "containerResource": {
            "name": "memory", "container": "c", "target": {"type": "AverageValue", "averageValue": "40Mi"},
        },
    }]});
    let (replicas, status) = outcome(&observed(memory, &[Some(1.0)]));
    assert_eq!(replicas, Some(2));
    assert_eq!(status["currentMetrics"][0]["containerResource"]["current"], json!({"averageValue": "80Mi"}));
}

#[test]
fn what_is_unknown_speaks_against_change() {
    // The two known pods alone would ask for half as many; the unknown one is taken to use all it asked for.
    assert_eq!(outcome(&observed(json!({}), &[Some(50.0), Some(50.0), None, None])).0, None);
    let (replicas, status) = outcome(&observed(json!({}), &[None]));
    assert_eq!((replicas, reason(&status, "ScalingActive")), (None, "FailedGetResourceMetric"));
    let external = json!({"metrics": [{"type": "External", "external": {
        "metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"},
    }}]});
    let (replicas, status) = outcome(&observed(external, &[Some(200.0)]));
    assert_eq!((replicas, reason(&status, "ScalingActive")), (None, "FailedGetExternalMetric"));
    let mut starting = observed(json!({}), &[Some(200.0), Some(0.0)]);
    starting.pods[1] = pod("web-1", false);
    assert_eq!(outcome(&starting).0, None, "the pod that starts will take its part");
    let mut gone = observed(json!({}), &[Some(200.0)]);
    gone.scale = Err("deployments.apps \"web\" not found".to_owned());
    let (replicas, status) = outcome(&gone);
    assert_eq!((replicas, reason(&status, "AbleToScale")), (None, "FailedGetScale"));
}

#[test]
fn shrinking_waits_and_growth_has_a_pace() {
    let busy = observed(json!({}), &[Some(100.0), Some(100.0)]);
    let past = reconcile(&busy).1;
    let idle = |past: &ScaleHistory, seconds| {
        let now = at(seconds);
        Observed { past: past.clone(), now, ..observed(json!({}), &[Some(10.0), Some(10.0)]) }
    };
    let (replicas, status) = outcome(&idle(&past, 200));
    assert_eq!((replicas, reason(&status, "AbleToScale")), (None, "ScaleDownStabilized"));
    assert_eq!(outcome(&idle(&past, 301)).0, Some(1));
    // Four pods or twice as many in a quarter of a minute.
    let (replicas, status) = outcome(&observed(json!({"behavior": {}}), &[Some(900.0)]));
    assert_eq!((replicas, reason(&status, "ScalingLimited")), (Some(5), "ScaleUpLimit"));
    let past = reconcile(&observed(json!({"behavior": {}}), &[Some(900.0)])).1;
    let soon = Observed { past, now: at(10), ..observed(json!({"behavior": {}}), &[Some(900.0); 5]) };
    assert_eq!(outcome(&soon).0, None, "the pods of this quarter are spent");
    let never = json!({"behavior": {"scaleUp": {"selectPolicy": "Disabled"}}});
    assert_eq!(outcome(&observed(never, &[Some(900.0)])).0, None);
}

#[test]
fn bounds_come_before_metrics() {
    assert_eq!(outcome(&observed(json!({"minReplicas": 3}), &[None])).0, Some(3));
    assert_eq!(outcome(&observed(json!({"maxReplicas": 1}), &[None, None])).0, Some(1));
    let (replicas, status) = outcome(&observed(json!({}), &[]));
    assert_eq!((replicas, reason(&status, "ScalingActive")), (None, "ScalingDisabled"));
}

#[test]
fn each_direction_has_its_own_tolerance() {
    let behavior = json!({"behavior": {"scaleUp": {"tolerance": "0.02"}, "scaleDown": {"tolerance": "600m"}}});
    assert_eq!(outcome(&observed(behavior.clone(), &[Some(105.0); 2])).0, Some(3));
    assert_eq!(outcome(&observed(behavior, &[Some(50.0); 2])).0, None);
    assert_eq!(outcome(&observed(json!({}), &[Some(50.0); 2])).0, Some(1));
}

#[test]
fn a_new_leader_waits_for_the_stabilization_window() {
    let idle = |seconds| Observed {
        past: ScaleHistory::starting_at(at(0), 2),
        now: at(seconds),
        ..observed(json!({}), &[Some(10.0); 2])
    };
    assert_eq!([outcome(&idle(0)).0, outcome(&idle(301)).0], [None, Some(1)]);
}

fn scaled_to(observed: &Observed) -> Option<i64> {
    reconcile(observed).0.iter().find_map(|action| match action {
        Action::Update { subresource: Some("scale"), body, .. } => body["spec"]["replicas"].as_i64(),
        _ => None,
    })
}

#[test]
fn metrics_of_adapters_scale_unless_the_target_is_shared() {
    let items = ["web-0", "web-1"].map(|name| json!({"describedObject": {"name": name}, "value": "20"}));
    for (field, target, replicas) in [
        ("pods", json!({"type": "AverageValue", "averageValue": "10"}), Some(4)),
        ("external", json!({"type": "Value", "value": "20"}), Some(4)),
        ("external", json!({"type": "Value", "value": "39"}), None),
        ("object", json!({"type": "AverageValue", "averageValue": "8"}), Some(5)),
        ("object", json!({"type": "AverageValue", "averageValue": "40"}), Some(1)),
    ] {
        let mut observed = observed(json!({"behavior": {}, "metrics": [{field: {"target": target}}]}), &[None, None]);
        observed.metrics = [(0, Ok(json!({"items": items})))].into();
        assert_eq!(scaled_to(&observed), replicas, "{field}");

        observed.rivals = vec!["other".to_owned()];
        assert_eq!(scaled_to(&observed), None);
    }
}

#[test]
fn only_running_containers_of_pods_that_have_been_ready_count() {
    let requests = json!({"requests": {"cpu": "200m"}});
    let ready = |status, since| json!([{"type": "Ready", "status": status, "lastTransitionTime": at(since)}]);
    for (init, started, conditions, replicas) in [
        (json!([{"resources": {"requests": {"cpu": "9"}}}]), -900, ready("True", -900), Some(4)),
        (json!([{"restartPolicy": "Always", "resources": requests}]), -900, ready("True", -900), Some(2)),
        (json!([{"restartPolicy": "Always"}]), -900, ready("True", -900), None),
        (json!([]), -900, ready("False", -900), None),
        (json!([]), -900, ready("False", -60), Some(4)),
        (json!([]), -60, ready("True", -5), None),
    ] {
        let mut observed = observed(json!({}), &[Some(400.0)]);
        let mut pod = json!({"metadata": observed.pods[0].metadata, "spec": *observed.pods[0].spec});
        pod["spec"]["initContainers"] = init;
        pod["status"] = json!({"phase": "Running", "startTime": at(started), "conditions": conditions});
        observed.pods = vec![crate::testing::parse(pod.clone())];
        assert_eq!(outcome(&observed).0, replicas, "{pod}");
    }
}

fn resource_metric(name: &str) -> Value {
    json!({"type": "Resource", "resource": {"name": name, "target": {"averageUtilization": 50}}})
}

#[test]
fn replica_counts_are_those_of_upstream() {
    for (rule, cpu, replicas) in [
        ("one step ends at four", vec![Some(900.0)], Some(4)),
        ("or at twice as many", vec![Some(900.0); 3], Some(6)),
        ("utilization is rounded down", vec![Some(201.0)], Some(2)),
        ("a missing metric adds no pod", vec![Some(100.0), None], None),
    ] {
        assert_eq!(outcome(&observed(json!({}), &cpu)).0, replicas, "{rule}");
    }

    let mut unready = observed(json!({}), &[Some(10.0), None]);
    unready.pods[1] = pod("web-1", false);
    assert_eq!(outcome(&unready).0, None, "an unready pod without a metric counts as busy");
}

#[test]
fn a_failed_metric_keeps_its_position_and_only_prevents_scaling_down() {
    let spec = json!({"metrics": [resource_metric("storage"), resource_metric("cpu")]});
    for (cpu, active, desired) in [(100.0, "ValidMetricFound", 2), (10.0, "FailedGetResourceMetric", 0)] {
        let (replicas, status) = outcome(&observed(spec.clone(), &[Some(cpu); 2]));
        assert_eq!((replicas, reason(&status, "ScalingActive")), (None, active));
        assert_eq!(status["desiredReplicas"], desired);
        assert_eq!(status["currentMetrics"][0], json!({"type": ""}));
    }
}

#[test]
fn a_missing_target_changes_only_the_first_condition() {
    let mut observed = observed(json!({}), &[Some(100.0)]);
    let mut status = outcome(&observed).1;
    Arc::make_mut(&mut observed.autoscaler).status = serde_json::from_value(status.clone()).unwrap();
    observed.scale = Err("not found".to_owned());

    let next = outcome(&observed).1;
    assert_eq!(next["conditions"][0]["reason"], "FailedGetScale");
    status["conditions"][0] = next["conditions"][0].clone();
    assert_eq!(next, status);
}

#[test]
fn a_failed_rescale_is_reported_and_does_not_count_against_the_policies() {
    let mut observed = observed(json!({"behavior": {}}), &[Some(900.0)]);
    observed.past = reconcile(&observed).1;
    assert_eq!(outcome(&observed).0, Some(5));

    observed.failure = Some(Failure { reason: "FailedUpdate", message: "denied".to_owned() });
    let actions = reconcile(&observed).0;
    assert_eq!(reason(&crate::testing::written(&actions)["status"], "AbleToScale"), "FailedUpdateScale");
}

#[test]
fn only_a_valid_selector_is_kept_for_other_autoscalers() {
    for (selector, is_valid) in [("app=web", true), ("", false), ("a in", false)] {
        let mut observed = observed(json!({}), &[None]);
        observed.pods.clear();
        observed.scale.as_mut().unwrap().body["status"] = json!({"selector": selector});
        assert_eq!(reason(&outcome(&observed).1, "ScalingActive") != "InvalidSelector", is_valid);
        assert_eq!(reconcile(&observed).1.selector().is_some(), is_valid);
    }
}

#[test]
fn an_adapters_failure_names_the_metric_and_the_api() {
    for (source, is_down, expected) in [
        ("external", true, "external metric n/m/nil: unable to fetch metrics from external metrics API: down"),
        ("external", false, "external metric n/m/nil: no metrics returned from external metrics API"),
        ("pods", true, "metric m: unable to fetch metrics from custom metrics API: down"),
        ("pods", false, "metric m: no metrics returned from custom metrics API"),
        ("object", true, "metric m on Service n/s: unable to fetch metrics from custom metrics API: down"),
    ] {
        let fields = json!({"metric": {"name": "m"}, "describedObject": {"kind": "Service", "name": "s"}});
        let metric = serde_json::from_value(json!({source: fields})).unwrap();
        let response = if is_down { Err(Unavailable::from("down")) } else { Ok(json!({"items": []})) };

        let error = adapter::recommend(&observed(json!({}), &[None]), &metric, &response, 1).unwrap_err();
        assert_eq!(error.0, format!("unable to get {expected}"));
    }
}

/// An autoscaler that wants one pod for each ten items of a queue, and has written `status`.
fn queue_worker(least: i32, replicas: usize, items: &str, status: &Value) -> Observed {
    let external = json!({"metric": {"name": "queue"}, "target": {"type": "Value", "value": "10"}});
    let spec = json!({"minReplicas": least, "metrics": [{"type": "External", "external": external}]});
    let mut observed = observed(spec, &vec![None; replicas]);
    observed.scale.as_mut().unwrap().body["status"] = json!({"selector": "app=web"});
    observed.metrics = [(0, Ok(json!({"items": [{"value": items}]})))].into();
    Arc::make_mut(&mut observed.autoscaler).status = serde_json::from_value(status.clone()).unwrap();
    observed
}

#[test]
fn a_target_is_scaled_to_zero_and_back() {
    let (replicas, at_zero) = outcome(&queue_worker(0, 1, "0", &Value::Null));
    assert_eq!((replicas, reason(&at_zero, "ScaledToZero")), (Some(0), "ScaledToZero"));
    assert_eq!(scaled_to(&queue_worker(0, 0, "0", &at_zero)), None);

    let (replicas, status) = outcome(&queue_worker(0, 0, "25", &at_zero));
    assert_eq!((replicas, reason(&status, "ScaledToZero")), (Some(3), "NotScaledToZero"));

    let (replicas, status) = outcome(&queue_worker(2, 0, "0", &at_zero));
    assert_eq!((replicas, reason(&status, "ScaledToZero")), (Some(2), "NotScaledToZero"));
}

#[test]
fn a_target_that_a_user_scaled_to_zero_stays_there() {
    let (replicas, status) = outcome(&queue_worker(0, 0, "25", &Value::Null));
    assert_eq!((replicas, reason(&status, "ScalingActive")), (None, "ScalingDisabled"));

    // Also one that the user first scaled up from the autoscaler's zero.
    let at_zero = outcome(&queue_worker(0, 1, "0", &Value::Null)).1;
    let raised = outcome(&queue_worker(0, 1, "10", &at_zero)).1;
    assert_eq!(scaled_to(&queue_worker(0, 0, "25", &raised)), None);
}

#[test]
fn a_lost_status_write_does_not_leave_the_target_at_zero() {
    let past = reconcile(&queue_worker(0, 1, "0", &Value::Null)).1;
    let status = outcome(&Observed { past, ..queue_worker(0, 0, "0", &Value::Null) }).1;
    assert_eq!(reason(&status, "ScaledToZero"), "ScaledToZero");
}

#[test]
fn an_autoscaler_of_1_35_gets_neither_the_condition_nor_an_observed_generation() {
    let mut observed = queue_worker(1, 1, "20", &Value::Null);
    assert_eq!(outcome(&observed).1["observedGeneration"], 1);

    Arc::make_mut(&mut observed.autoscaler).metadata.generation = None;
    let (replicas, status) = outcome(&observed);
    assert_eq!((replicas, reason(&status, "ScaledToZero")), (Some(2), ""));
    assert!(status["observedGeneration"].is_null());
}

/// Two pods that became ready a minute ago, whose kubelets report no load, and an installed server's `response` for their CPU.
fn with_installed_api(response: Result<Value, Unavailable>) -> Observed {
    let mut observed = observed(json!({}), &[Some(0.0); 2]);
    for pod in &mut observed.pods {
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": at(-60).to_string()});
        let status = json!({"phase": "Running", "startTime": at(-70).to_string(), "conditions": [ready]});
        let status: k8s_openapi::api::core::v1::PodStatus = serde_json::from_value(status).unwrap();
        Arc::make_mut(pod).status = (&status).into();
    }
    observed.metrics = [(0, response)].into();
    observed
}

fn pod_metrics(window: &str, containers: &Value) -> Value {
    let item = |name: &str| json!({"metadata": {"name": name}, "timestamp": at(0).to_string(), "window": window, "containers": containers});
    json!({"items": [item("web-0"), item("web-1")]})
}

#[test]
fn an_installed_metrics_api_takes_the_place_of_the_kubelets() {
    let busy = json!([{"name": "c", "usage": {"cpu": "200000000n"}}]);
    assert_eq!(scaled_to(&with_installed_api(Ok(pod_metrics("30s", &busy)))), Some(4));

    let partly_known = json!([{"name": "c", "usage": {"cpu": "1m"}}, {"name": "d", "usage": {"memory": "1Mi"}}]);
    for (response, expected) in [
        (Err(Unavailable::from("down")), "unable to fetch metrics from resource metrics API: down"),
        (Ok(json!({"items": []})), "no metrics returned from resource metrics API"),
        (Ok(pod_metrics("30s", &partly_known)), "did not receive metrics"),
        (Ok(pod_metrics("30s", &json!([]))), "did not receive metrics"),
        // This window includes the pods' start.
        (Ok(pod_metrics("5m0s", &busy)), "did not receive metrics"),
    ] {
        let (replicas, status) = outcome(&with_installed_api(response));
        assert_eq!((replicas, reason(&status, "ScalingActive")), (None, "FailedGetResourceMetric"));
        assert!(status.to_string().contains(expected), "{status}");
    }
}

#[test]
fn a_pods_own_request_includes_its_overhead() {
    let mut observed = observed(json!({}), &[Some(400.0)]);
    let ready = json!([{"type": "Ready", "status": "True", "lastTransitionTime": at(-900)}]);
    let spec = json!({"containers": [], "resources": {"requests": {"cpu": "200m"}}, "overhead": {"cpu": "200m"}});
    let status = json!({"phase": "Running", "startTime": at(-900), "conditions": ready});

    observed.pods =
        vec![crate::testing::parse(json!({"metadata": observed.pods[0].metadata, "spec": spec, "status": status}))];

    assert_eq!(outcome(&observed).0, Some(2));
}
