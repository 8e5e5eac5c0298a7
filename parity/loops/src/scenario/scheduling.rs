//! Single pods under the default profile: filters, scores and preemption.

use serde_json::{Value, json};

use super::{
    Builder, PodEvent, Step,
    objects::{PRIORITY_MAX, main_container, merged},
};

fn constraint(builder: &mut Builder) -> Value {
    let key = builder.one_of(json!(["kubernetes.io/hostname", "topology.kubernetes.io/zone"]));
    let selector = json!({"matchLabels": {"app": builder.rng.pick(&["web", "other"])}});
    let term = json!({"topologyKey": key, "labelSelector": selector});
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
    let preferred =
        json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 50, "podAffinityTerm": term}]});
    let spread = |fields: Value| {
        let base = merged(term.clone(), &json!({"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}));
        json!({"topologySpreadConstraints": [merged(base, &fields)]})
    };
    let letter = json!({"matchExpressions": [{"key": "letter", "operator": builder.rng.pick(&["In", "NotIn"]), "values": ["b"]}]});

    builder.one_of(json!([
        {}, {}, {}, {},
        {"nodeSelector": {"rack": "one"}},
        {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [letter]}}}},
        {"affinity": {"podAffinity": required}},
        {"affinity": {"podAntiAffinity": required}},
        {"affinity": {"podAffinity": preferred}},
        {"affinity": {"podAntiAffinity": preferred}},
        spread(json!({})),
        spread(json!({"minDomains": 3, "nodeTaintsPolicy": "Honor"})),
        spread(json!({"whenUnsatisfiable": "ScheduleAnyway"})),
        {"schedulingGates": [{"name": "example.com/wait"}]},
        {"initContainers": [{"name": "init", "image": "v1", "resources": {"requests": {"cpu": "2"}}}]},
        {"initContainers": [{"name": "side", "image": "v1", "restartPolicy": "Always", "resources": {"requests": {"cpu": "500m"}}}]},
    ]))
}

fn pod(builder: &mut Builder, priority: u64) -> Value {
    let requests =
        json!({"cpu": builder.rng.pick(&["500m", "1", "1500m", "2"]), "memory": builder.rng.pick(&["1Gi", "3Gi"])});
    let ports = builder.one_of(json!([[], [], [], [{"containerPort": 80, "hostPort": 80}]]));
    let fields = json!({
        "schedulerName": "default-scheduler",
        "priorityClassName": format!("p{priority}"),
        "containers": [{"name": "main", "image": "v1", "resources": {"requests": requests}, "ports": ports}],
    });

    let app = *builder.rng.pick(&["web", "other"]);
    let fields = merged(fields, &constraint(builder));
    builder.pod(&format!("pod{priority}"), app, &fields)
}

pub fn generate(builder: &mut Builder) {
    // Pods of one priority that wait for the same node would be a tie.
    let mut priorities: Vec<u64> = (1..=PRIORITY_MAX).collect();
    builder.rng.shuffle(&mut priorities);
    if builder.rng.percent(50) {
        let budget = merged(builder.budget(), &json!({"spec": {"minAvailable": 2, "maxUnavailable": null}}));
        builder.create(budget);
    }

    builder.operations(|builder| {
        let any = builder.any("Pod");
        let operation = builder.rng.below(20);

        // Which of several waiting pods gets a victim's room is a race. So only a pod that never preempts meets a victim.
        let never_preempts = operation > 6 && priorities.last().is_some_and(|priority| priority % 5 == 0);
        if !builder.has_ties && !never_preempts {
            builder.push(Step::Agents);
            builder.push(Step::Agents);
        }

        match operation {
            0 => builder.delete_any("Pod"),
            1 => builder.pod_event(PodEvent::Exits(0)),
            2 if builder.has_ties => builder.disturb_pod(),
            2 => builder.push(Step::Evict(any)),
            3 => builder.disturb_node(),
            4 => builder.relabel_pod(),
            5 => builder.patch(&any, json!({"spec": {"schedulingGates": null}})),
            6 => {
                let resources = json!({"resources": {"requests": {"cpu": "250m"}}});
                builder.push(Step::Patch(any, "resize", json!({"spec": main_container(&resources)})));
            }
            _ => {
                let pod = pod(builder, priorities.pop().expect("there are more priorities than operations"));
                builder.create(pod);
            }
        }
    });
}
