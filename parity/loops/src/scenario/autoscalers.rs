//! HorizontalPodAutoscalers, with every source of metrics.

use serde_json::{Value, json};

use super::{Builder, Step, Target, objects::object};

fn metrics(builder: &mut Builder) -> Value {
    let utilization = json!({"type": "Utilization", "averageUtilization": builder.rng.pick(&[40, 50, 80])});
    let average = json!({"type": "AverageValue", "averageValue": "50"});
    let either = builder.one_of(json!([average, {"type": "Value", "value": "100"}]));
    let metric = json!({"name": "load"});
    let described = json!({"apiVersion": "v1", "kind": "Service", "name": "web"});

    let sources = json!([
        {"type": "Resource", "resource": {"name": "cpu", "target": utilization}},
        {"type": "Resource", "resource": {"name": "memory", "target": utilization}},
        {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "AverageValue", "averageValue": "100m"}}},
        {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": builder.rng.pick(&["main", "side"]), "target": utilization}},
        {"type": "Pods", "pods": {"metric": metric, "target": average}},
        {"type": "Object", "object": {"metric": metric, "describedObject": described, "target": either}},
        {"type": "External", "external": {"metric": metric, "target": either}},
    ]);
    (0..builder.rng.within(1, 3)).map(|_| builder.one_of(sources.clone())).collect()
}

fn behavior(up: &str, down: &str) -> Value {
    let rules = |select: &str| {
        let policies = json!([{"type": "Pods", "value": 10, "periodSeconds": 1}, {"type": "Percent", "value": 100, "periodSeconds": 1}]);
        json!({"stabilizationWindowSeconds": 0, "selectPolicy": select, "policies": policies})
    };
    json!({"scaleUp": rules(up), "scaleDown": rules(down)})
}

fn behaviors() -> Value {
    json!([
        null,
        behavior("Max", "Max"),
        behavior("Min", "Min"),
        behavior("Max", "Disabled"),
        behavior("Disabled", "Max")
    ])
}

pub fn generate(builder: &mut Builder) {
    let resources = json!({"requests": {"cpu": "100m", "memory": "200Mi"}});
    let init = builder.one_of(json!([
        null,
        [{"name": "init", "image": "v1", "resources": {"requests": {"cpu": "150m"}}}],
        [{"name": "side", "image": "v1", "restartPolicy": "Always", "resources": {"requests": {"cpu": "50m", "memory": "50Mi"}}}],
        [{"name": "side", "image": "v1", "restartPolicy": "Always"}],
    ]));
    let pod = json!({"initContainers": init, "containers": [{"name": "main", "image": "v1", "resources": resources}]});
    let workload = builder.workload("ReplicaSet", &json!({"replicas": 2, "template": {"spec": pod}}));
    builder.create(workload);
    builder.push(Step::Agents);
    builder.push(Step::Load(Some(50)));

    let spec = json!({
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web"},
        "maxReplicas": 5, "metrics": metrics(builder), "behavior": builder.one_of(behaviors()),
    });
    builder.create(object("HorizontalPodAutoscaler", "web", json!({"spec": spec})));

    let target = Target::named("HorizontalPodAutoscaler", "web");
    builder.operations(|builder| match builder.rng.below(16) {
        0..=6 => {
            let load = builder.one_of(json!([null, 0, 10, 30, 47, 53, 70, 90, 130, 400]));
            builder.push(Step::Load(load.as_u64()));
        }
        7 | 8 => {
            let metrics = metrics(builder);
            builder.patch(&target, json!({"spec": {"metrics": metrics}}));
        }
        9 => builder.edit(&target, "behavior", behaviors()),
        10 => builder.edit(&target, "minReplicas", json!([1, 2, 3])),
        11 => builder.edit(&target, "maxReplicas", json!([3, 4, 6])),
        12 => {
            // Without `behavior`, the result depends on the default stabilization window, which the stock side has shortened.
            if !builder.has_ties {
                builder.patch(&target, json!({"spec": {"behavior": behavior("Max", "Max")}}));
            }
            builder.edit(&Target::named("ReplicaSet", "web"), "replicas", json!([0, 1, 2, 3]));
        }
        _ => builder.disturb_pod(),
    });
}
