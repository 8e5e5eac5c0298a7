use serde_json::{Value, json};

use super::*;
use crate::resource::Resource;

const MIB: f64 = 1024.0 * 1024.0;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + seconds).unwrap()
}

fn pod(name: &str, ready: bool) -> Arc<Pod> {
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
    assert_eq!(status["currentMetrics"][0]["containerResource"]["current"], json!({"averageValue": "83886080"}));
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
    let (replicas, status) = outcome(&observed(json!({}), &[Some(900.0)]));
    assert_eq!((replicas, reason(&status, "ScalingLimited")), (Some(5), "ScaleUpLimit"));
    let past = reconcile(&observed(json!({}), &[Some(900.0)])).1;
    let soon = Observed { past, now: at(10), ..observed(json!({}), &[Some(900.0); 5]) };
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

fn scaled_to(observed: &Observed, lookups: &Lookups) -> Option<i64> {
    reconcile_with(observed, lookups).0.iter().find_map(|action| match action {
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
    ] {
        let observed = observed(json!({"metrics": [{field: {"target": target}}]}), &[None, None]);
        let mut lookups = Lookups { metrics: [(0, Ok(json!({"items": items})))].into(), rival: None };
        assert_eq!(scaled_to(&observed, &lookups), replicas, "{field}");

        lookups.rival = Some("other".to_owned());
        assert_eq!(scaled_to(&observed, &lookups), None);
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
        let mut pod = json!(observed.pods[0]);
        pod["spec"]["initContainers"] = init;
        pod["status"] = json!({"phase": "Running", "startTime": at(started), "conditions": conditions});
        observed.pods = vec![crate::testing::parse(pod.clone())];
        assert_eq!(outcome(&observed).0, replicas, "{pod}");
    }
}
