//! Deployments, ReplicaSets, StatefulSets and DaemonSets, with their budgets.

use serde_json::{Value, json};

use super::{
    Builder, PodEvent, Step, Target,
    objects::{self, BROKEN_IMAGE, NEVER_SECONDS, PROVISIONER, main_container},
};

fn set_image(builder: &mut Builder, workload: &Target) {
    let image = builder.one_of(json!(["v1", "v2", "v3", "v4", BROKEN_IMAGE]));
    builder.patch(workload, json!({"spec": {"template": {"spec": main_container(&json!({"image": image}))}}}));
}

/// Creates a workload and perhaps its budget, then mixes operations for any workload with `specific` ones.
fn exercise(builder: &mut Builder, kind: &'static str, spec: &Value, specific: impl Fn(&mut Builder, &Target)) {
    let workload = builder.workload(kind, spec);
    builder.create(workload.clone());
    if builder.rng.percent(40) {
        let budget = builder.budget();
        builder.create(budget);
    }
    for _ in 0..3 {
        builder.push(Step::Agents);
    }

    let target = Target::named(kind, "web");
    builder.operations(|builder| match builder.rng.below(24) {
        0..=4 => set_image(builder, &target),
        5..=9 => builder.disturb_pod(),
        10 | 11 => builder.disturb_node(),
        12 => builder.edit(&target, "minReadySeconds", json!([0, 0, 3, NEVER_SECONDS])),
        13 => builder.push(Step::Replace(workload.clone())),
        14 => builder.recreate(&target, &workload),
        _ => specific(builder, &target),
    });
}

fn scale(builder: &mut Builder, workload: &Target) {
    builder.edit(workload, "replicas", json!([0, 1, 2, 3, 4, 5, 6]));
}

/// `bounds` are the surge and the unavailable pods.
fn rolling(bounds: Value) -> Value {
    json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": bounds[0], "maxUnavailable": bounds[1]}})
}

fn deployment_strategies() -> Value {
    json!([
        {"type": "Recreate", "rollingUpdate": null},
        rolling(json!([1, 0])), rolling(json!([0, 1])), rolling(json!([2, 1])),
        rolling(json!(["25%", "25%"])), rolling(json!([0, "10%"])), rolling(json!(["100%", 0])),
    ])
}

pub fn deployment(builder: &mut Builder) {
    let spec = json!({
        "replicas": builder.rng.within(1, 5),
        "strategy": builder.one_of(deployment_strategies()),
        "progressDeadlineSeconds": builder.one_of(json!([NEVER_SECONDS + 1, NEVER_SECONDS + 1, i32::MAX, 2])),
        "revisionHistoryLimit": builder.one_of(json!([0, 1, 10])),
    });

    exercise(builder, "Deployment", &spec, |builder, target| match builder.rng.below(10) {
        0..=3 => scale(builder, target),
        // A known difference: upstream prunes the ReplicaSet that a paused Deployment has just scaled up.
        4 | 5 if !builder.has_ties && spec["revisionHistoryLimit"] == 0 => scale(builder, target),
        4 | 5 => builder.edit(target, "paused", json!([true, false, false])),
        6 => builder.edit(target, "strategy", deployment_strategies()),
        7 => {
            let cause = builder.one_of(json!(["one", "two", null]));
            builder.patch(target, json!({"metadata": {"annotations": {"kubernetes.io/change-cause": cause}}}));
        }
        8 => builder.relabel_pod(),
        _ => builder.delete_any("ReplicaSet"),
    });
}

pub fn replica_set(builder: &mut Builder) {
    let kind = *builder.rng.pick(&["ReplicaSet", "ReplicaSet", "ReplicationController"]);
    let spec = json!({"replicas": builder.rng.within(1, 5)});

    exercise(builder, kind, &spec, |builder, target| match builder.rng.below(8) {
        0..=3 => scale(builder, target),
        4 | 5 => builder.relabel_pod(),
        6 => {
            let pod = builder.any("Pod");
            let cost = builder.one_of(json!(["-5", "3", "10"]));
            builder.patch(
                &pod,
                json!({"metadata": {"annotations": {"controller.kubernetes.io/pod-deletion-cost": cost}}}),
            );
        }
        _ => {
            // On a node and tolerant, since its adoption would otherwise race with the scheduler or the taint manager.
            let fields = json!({"nodeName": builder.node_name(), "tolerations": [{"operator": "Exists"}]});
            let orphan = builder.pod("orphan", "web", &fields);
            builder.create(orphan);
        }
    });
}

fn stateful_strategies() -> Value {
    let rolling = |partition: u32| json!({"type": "RollingUpdate", "rollingUpdate": {"partition": partition}});
    json!([{"type": "OnDelete", "rollingUpdate": null}, rolling(0), rolling(0), rolling(0), rolling(1), rolling(2)])
}

fn retention_policy(builder: &mut Builder) -> Value {
    json!({"whenDeleted": builder.rng.pick(&["Retain", "Delete"]), "whenScaled": builder.rng.pick(&["Retain", "Delete"])})
}

pub fn stateful_set(builder: &mut Builder) {
    let mut spec = json!({
        "replicas": builder.rng.within(2, 5),
        "serviceName": "web",
        "podManagementPolicy": builder.rng.pick(&["OrderedReady", "Parallel"]),
        "updateStrategy": builder.one_of(stateful_strategies()),
        "revisionHistoryLimit": builder.one_of(json!([0, 1, 10])),
    });

    // A known difference: in an ordered set, upstream updates the owners of claims only up to the first unhealthy pod.
    let changes_owners = builder.has_ties || spec["podManagementPolicy"] == "Parallel";
    if builder.rng.percent(50) {
        let class = builder.scoped("class");
        builder.create(objects::storage_class(&class, PROVISIONER, "Immediate"));
        spec["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": objects::claim_spec(&class, 1)}]);
    }
    if changes_owners {
        spec["persistentVolumeClaimRetentionPolicy"] = retention_policy(builder);
    }

    exercise(builder, "StatefulSet", &spec, |builder, target| match builder.rng.below(10) {
        0..=3 => scale(builder, target),
        4 => builder.edit(target, "updateStrategy", stateful_strategies()),
        5 => builder.edit(target, "ordinals", json!([{"start": 0}, {"start": 1}])),
        6 if changes_owners => {
            let policy = retention_policy(builder);
            builder.patch(target, json!({"spec": {"persistentVolumeClaimRetentionPolicy": policy}}));
        }
        _ => {
            // As in a quorum system's election, the lowest member turns unready while the highest is replaced.
            set_image(builder, target);
            builder.push(Step::Pod(0, PodEvent::TurnsUnready));
            builder.push(Step::Agents);
            builder.push(Step::Pod(0, PodEvent::Recovers));
        }
    });
}

/// Which node a rollout takes first is a tie. Without ties, it takes all three at once.
fn daemon_strategies(has_ties: bool) -> Value {
    let nodes = if has_ties { 1 } else { 3 };
    json!([{"type": "OnDelete", "rollingUpdate": null}, rolling(json!([0, 3])), rolling(json!([0, nodes])), rolling(json!([nodes, 0]))])
}

pub fn daemon_set(builder: &mut Builder) {
    let spec = json!({
        "updateStrategy": builder.one_of(daemon_strategies(builder.has_ties)),
        "revisionHistoryLimit": builder.one_of(json!([0, 1, 10])),
        "template": {"spec": {"tolerations": null, "hostNetwork": builder.rng.one_in(4)}},
    });

    exercise(builder, "DaemonSet", &spec, |builder, target| match builder.rng.below(9) {
        0 | 1 => builder.edit(target, "updateStrategy", daemon_strategies(builder.has_ties)),
        2 | 3 => {
            let rack = builder.one_of(json!(["one", "two", null]));
            builder.patch(target, json!({"spec": {"template": {"spec": {"nodeSelector": {"rack": rack}}}}}));
        }
        4 => {
            let node = builder.any("Node");
            let rack = builder.one_of(json!(["one", "two"]));
            builder.patch(&node, json!({"metadata": {"labels": {"rack": rack}}}));
        }
        5 => {
            let tolerations = builder.one_of(json!([null, [{"key": "dedicated", "operator": "Exists"}]]));
            builder.patch(target, json!({"spec": {"template": {"spec": {"tolerations": tolerations}}}}));
        }
        6 => builder.relabel_pod(),
        _ => builder.disturb_node(),
    });
}
