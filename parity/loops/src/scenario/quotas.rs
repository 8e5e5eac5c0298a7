//! ResourceQuotas with each scope, and the objects that they count.

use serde_json::{Value, json};

use super::{
    Builder, PodEvent, Step,
    objects::{self, NEVER_SECONDS, main_container, object},
};

fn quota(builder: &mut Builder) -> Value {
    let scope =
        builder.one_of(json!(["Terminating", "NotTerminating", "BestEffort", "NotBestEffort", "PriorityClass"]));
    let selecting =
        |expression: Value| json!({"hard": {"pods": "3"}, "scopeSelector": {"matchExpressions": [expression]}});
    let of_class = format!("{}.storageclass.storage.k8s.io/requests.storage", builder.scoped("class"));
    let operator = builder.one_of(json!(["In", "NotIn"]));

    let spec = builder.one_of(json!([
        {"hard": {"pods": "4", "count/pods": "6", "configmaps": "2", "count/replicasets.apps": "1"}},
        {"hard": {"requests.cpu": "1", "limits.memory": "2Gi"}, "scopes": ["NotBestEffort"]},
        {"hard": {"services": "2", "services.nodeports": "1", "persistentvolumeclaims": "2", "requests.storage": "6Gi", of_class: "4Gi"}},
        {"hard": {"pods": "3"}, "scopes": [scope]},
        selecting(json!({"scopeName": scope, "operator": "Exists"})),
        selecting(json!({"scopeName": "PriorityClass", "operator": operator, "values": ["p1"]})),
    ]));
    object("ResourceQuota", &format!("quota{}", builder.rng.below(5)), json!({"spec": spec}))
}

fn pod(builder: &mut Builder, name: &str) -> Value {
    let resources = builder.one_of(json!([{}, {"requests": {"cpu": "200m"}, "limits": {"memory": "512Mi"}}, {"limits": {"cpu": "250m", "memory": "100M"}}]));
    let fields = json!({
        "containers": [{"name": "main", "image": "v1", "resources": resources}],
        "priorityClassName": builder.one_of(json!([null, "p1", "p2"])),
        "activeDeadlineSeconds": builder.one_of(json!([null, NEVER_SECONDS])),
        "terminationGracePeriodSeconds": NEVER_SECONDS,
    });
    builder.pod(name, "other", &fields)
}

fn counted_object(builder: &mut Builder) -> Value {
    let name = format!("object{}", builder.rng.below(10));
    match builder.rng.below(10) {
        0 => object("ConfigMap", &name, json!({})),
        1 => objects::service(&name, "10.96.0.9", &builder.one_of(json!([{}, {"type": "NodePort"}]))),
        2 | 3 => {
            let spec = objects::claim_spec(&builder.scoped("class"), builder.rng.within(1, 4));
            object("PersistentVolumeClaim", &name, json!({"spec": spec}))
        }
        4 | 5 => builder.workload("ReplicaSet", &json!({"replicas": 4})),
        _ => pod(builder, &name),
    }
}

pub fn generate(builder: &mut Builder) {
    for _ in 0..3 {
        let quota = quota(builder);
        builder.create(quota);
    }

    builder.operations(|builder| match builder.rng.below(20) {
        0 => {
            let quota = quota(builder);
            builder.create(quota);
        }
        1 => {
            let quota = builder.any("ResourceQuota");
            builder.edit(&quota, "hard", json!([{"pods": "1"}, {"pods": "8"}, {"pods": null}]));
        }
        2..=4 => {
            let kind =
                *builder.rng.pick(&["Pod", "Pod", "ConfigMap", "Service", "PersistentVolumeClaim", "ReplicaSet"]);
            builder.delete_any(kind);
        }
        5 => builder.pod_event(PodEvent::Exits(0)),
        6 => builder.disturb_pod(),
        7 => {
            let pod = builder.any("Pod");
            let resources = json!({"resources": {"requests": {"cpu": builder.rng.pick(&["100m", "400m"])}}});
            builder.push(Step::Patch(pod, "resize", json!({"spec": main_container(&resources)})));
        }
        8 => {
            let pod = builder.any("Pod");
            builder.patch(&pod, json!({"spec": {"activeDeadlineSeconds": NEVER_SECONDS}}));
        }
        _ => {
            let object = counted_object(builder);
            builder.create(object);
        }
    });
}
