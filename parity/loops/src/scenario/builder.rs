//! Random choices, and the steps that several families use.

use serde_json::{Value, json};
use xebec_apiserver_core::request::Propagation;
use xebec_store_rng::SeededRng;

use super::{
    PodEvent, Step, Target,
    objects::{self, NEVER_SECONDS, NODES, merged, object},
};

/// Random operations in a scenario, besides its setup and the agents' turns.
const OPERATIONS: usize = 20;

pub struct Builder {
    pub rng: SeededRng,
    pub namespace: String,
    pub has_ties: bool,
    steps: Vec<Step>,
    /// A silent or deleted node takes the stock controllers up to a minute, so a scenario has one at most.
    has_lost_a_node: bool,
}

impl Builder {
    pub fn new(seed: u64, namespace: &str, has_ties: bool) -> Self {
        let mut steps = vec![Step::Create(object("Namespace", namespace, json!({})))];
        steps.extend(NODES.map(|node| Step::Create(objects::node(namespace, node))));
        Self { rng: SeededRng::new(seed), namespace: namespace.to_owned(), has_ties, steps, has_lost_a_node: false }
    }

    pub fn finish(mut self) -> Vec<Step> {
        if self.rng.one_in(6) {
            self.push(Step::Delete(Target::named("Namespace", &self.namespace), Propagation::Background));
        }
        self.push(Step::Agents);
        self.steps
    }

    pub fn operations(&mut self, mut operation: impl FnMut(&mut Self)) {
        for _ in 0..OPERATIONS {
            while self.rng.percent(45) {
                self.push(Step::Agents);
            }
            operation(self);
        }
    }

    pub fn push(&mut self, step: Step) {
        self.steps.push(step);
    }

    pub fn create(&mut self, object: Value) {
        self.push(Step::Create(object));
    }

    pub fn patch(&mut self, target: &Target, patch: Value) {
        self.push(Step::Patch(target.clone(), "", patch));
    }

    /// Sets one field of the spec to one of the `choices`.
    pub fn edit(&mut self, target: &Target, field: &str, choices: Value) {
        let value = self.one_of(choices);
        self.patch(target, json!({"spec": {field: value}}));
    }

    pub fn propagation(&mut self) -> Propagation {
        *self.rng.pick(&[Propagation::Background, Propagation::Foreground, Propagation::Orphan])
    }

    pub fn delete(&mut self, target: &Target) {
        let propagation = self.propagation();
        self.push(Step::Delete(target.clone(), propagation));
    }

    pub fn delete_any(&mut self, kind: &'static str) {
        let target = self.any(kind);
        self.push(Step::Delete(target, Propagation::Background));
    }

    /// Deletes the object, and creates it again once its pods have stopped.
    pub fn recreate(&mut self, target: &Target, object: &Value) {
        self.delete(target);
        self.push(Step::Agents);
        self.create(object.clone());
    }

    /// An item of a JSON array.
    pub fn one_of(&mut self, mut choices: Value) -> Value {
        let index = self.rng.below(choices.as_array().map_or(0, Vec::len));
        choices[index].take()
    }

    pub fn any(&mut self, kind: &'static str) -> Target {
        Target::Nth(kind, self.rng.below(60))
    }

    /// The name of a cluster-scoped object.
    pub fn scoped(&self, name: &str) -> String {
        format!("{}-{name}", self.namespace)
    }

    pub fn node_name(&mut self) -> String {
        let (letter, ..) = *self.rng.pick(&NODES);
        self.scoped(letter)
    }

    /// A pod's spec for this scenario's nodes, which it prefers in a random order.
    pub fn pod_spec(&mut self, fields: &Value) -> Value {
        let first = self.rng.below(NODES.len());
        let preferred = [(first, 100), (first + 1, 47)].map(|(index, weight)| {
            let expression = json!({"key": "letter", "operator": "In", "values": [NODES[index % NODES.len()].0]});
            json!({"weight": weight, "preference": {"matchExpressions": [expression]}})
        });

        // Without these, admission adds tolerations of five minutes.
        let seconds = self.one_of(json!([0, 1, NEVER_SECONDS]));
        let mut keys = vec!["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
        if self.rng.one_in(4) {
            keys.push("dedicated");
        }
        let tolerate = |key| {
            // A pod that tolerates a taint for a second would be scheduled and evicted for ever.
            let seconds = if key == "dedicated" { &Value::Null } else { &seconds };
            json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds})
        };

        let base = json!({
            "schedulerName": "first-fit", "nodeSelector": {"scenario": self.namespace}, "automountServiceAccountToken": false,
            "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}},
            "tolerations": keys.into_iter().map(tolerate).collect::<Vec<_>>(),
            "containers": [{"name": "main", "image": "v1"}],
        });
        merged(base, fields)
    }

    pub fn pod(&mut self, name: &str, app: &str, fields: &Value) -> Value {
        object("Pod", name, json!({"metadata": {"labels": {"app": app}}, "spec": self.pod_spec(fields)}))
    }

    /// The workload `web`, whose pods have the label `app=web`.
    pub fn workload(&mut self, kind: &str, spec: &Value) -> Value {
        let labels = json!({"app": "web"});
        let selector = if kind == "ReplicationController" { labels.clone() } else { json!({"matchLabels": labels}) };
        let template = json!({"metadata": {"labels": labels}, "spec": self.pod_spec(&json!({}))});
        object(kind, "web", json!({"spec": merged(json!({"selector": selector, "template": template}), spec)}))
    }

    pub fn budget(&mut self) -> Value {
        let limit = self.one_of(
            json!([{"minAvailable": 2}, {"minAvailable": "50%"}, {"maxUnavailable": 1}, {"maxUnavailable": "40%"}]),
        );
        object(
            "PodDisruptionBudget",
            "web",
            json!({"spec": merged(limit, &json!({"selector": {"matchLabels": {"app": "web"}}}))}),
        )
    }

    pub fn pod_event(&mut self, event: PodEvent) {
        let index = self.rng.below(60);
        self.push(Step::Pod(index, event));
    }

    pub fn disturb_pod(&mut self) {
        let pod = self.any("Pod");
        match self.rng.below(12) {
            0..=2 => self.pod_event(PodEvent::TurnsUnready),
            3 | 4 => self.pod_event(PodEvent::Recovers),
            5 => self.pod_event(PodEvent::Exits(1)),
            6 => self.pod_event(PodEvent::Hangs),
            7 => self.pod_event(PodEvent::Restarts),
            8 => self.push(Step::ForceDelete(pod)),
            9 => self.push(Step::Delete(pod, Propagation::Background)),
            _ => self.push(Step::Evict(pod)),
        }
    }

    pub fn relabel_pod(&mut self) {
        let pod = self.any("Pod");
        let app = self.one_of(json!(["web", "other", "other"]));
        self.patch(&pod, json!({"metadata": {"labels": {"app": app}}}));
    }

    pub fn disturb_node(&mut self) {
        let name = self.node_name();
        let node = Target::named("Node", &name);
        match self.rng.below(10) {
            0 if !self.has_lost_a_node => {
                self.has_lost_a_node = true;
                self.push(Step::Heartbeats { node: name.clone(), sent: false });
                self.push(Step::Agents);
                self.push(Step::Heartbeats { node: name, sent: true });
            }
            1 if !self.has_lost_a_node => {
                self.has_lost_a_node = true;
                self.push(Step::Delete(node, Propagation::Background));
            }
            2 => {
                let kind = self.one_of(json!(["MemoryPressure", "DiskPressure"]));
                let condition = json!({"type": kind, "status": self.one_of(json!(["True", "True", "False"]))});
                self.push(Step::Patch(node, "status", json!({"status": {"conditions": [condition]}})));
            }
            3..=5 => self.edit(&node, "unschedulable", json!([true, false])),
            _ => {
                let taint = |effect| json!([{"key": "dedicated", "effect": effect}]);
                let choices = json!([null, null, taint("NoSchedule"), taint("NoExecute"), taint("PreferNoSchedule")]);
                self.edit(&node, "taints", choices);
            }
        }
    }
}
