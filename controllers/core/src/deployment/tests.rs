use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::ReplicaSetStatus;
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::{
    pods,
    replicaset::{self, Replicating},
};

/// A small cluster in which the two reconcilers run against each other in any order.
struct World {
    deployment: Deployment,
    sets: BTreeMap<String, ReplicaSet>,
    pods: BTreeMap<String, CachedPod>,
    serial: u64,
    now: Timestamp,
    events: Vec<String>,
    /// Why the Deployment's last step failed.
    failure: Option<Failure>,
}

impl World {
    fn new(replicas: i32, strategy: serde_json::Value) -> Self {
        let deployment = serde_json::from_value(json!({
            "metadata": { "name": "web", "namespace": "a", "uid": "d", "generation": 1 },
            "spec": {
                "replicas": replicas, "selector": { "matchLabels": { "app": "web" } },
                "strategy": strategy, "revisionHistoryLimit": 2, "progressDeadlineSeconds": 600,
                "template": template("one"),
            },
        }))
        .unwrap();
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        let (sets, pods) = (BTreeMap::new(), BTreeMap::new());
        Self { deployment, sets, pods, serial: 0, now, events: Vec::new(), failure: None }
    }

    fn change(&mut self, change: impl FnOnce(&mut DeploymentSpec)) {
        change(self.deployment.spec.as_mut().unwrap());
        *self.deployment.metadata.generation.as_mut().unwrap() += 1;
    }

    fn roll_out(&mut self, image: &str) {
        let template = serde_json::from_value(template(image)).unwrap();
        self.change(|spec| spec.template = template);
    }

    fn step_deployment(&mut self) -> usize {
        let observed = Observed {
            deployment: Arc::new(self.deployment.clone()),
            replica_sets: self.sets.values().cloned().map(Arc::new).collect(),
            pods: self.pods.values().cloned().map(Arc::new).collect(),
            failure: self.failure.clone(),
            now: self.now,
        };
        self.carry_out(reconcile(&observed, |_| false))
    }

    fn step_set(&mut self, name: &str) -> usize {
        let Some(set) = self.sets.get(name) else { return 0 };
        let observed = replicaset::Observed {
            owner: Arc::new(set.clone()),
            pods: self.pods.values().cloned().map(Arc::new).collect(),
            related: Vec::new(),
            failure: None,
            now: self.now,
        };
        self.carry_out(replicaset::reconcile(&observed))
    }

    fn make_ready(&mut self, which: usize) -> usize {
        let waiting: Vec<String> = self
            .pods
            .iter()
            .filter(|(_, pod)| !pods::is_ready(pod) && !meta::is_deleting(*pod))
            .map(|(name, _)| name.clone())
            .collect();
        if waiting.is_empty() {
            return 0;
        }
        let pod = self.pods.get_mut(&waiting[which % waiting.len()]).unwrap();
        let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
        pod.status = (&serde_json::from_value::<k8s_openapi::api::core::v1::PodStatus>(status).unwrap()).into();
        1
    }

    fn carry_out(&mut self, actions: Vec<Action>) -> usize {
        let mut done = 0;
        for action in actions {
            self.serial += 1;
            done += 1;
            match action {
                Action::Create { target, body } if target.resource.plural == "replicasets" => {
                    let mut set: ReplicaSet = serde_json::from_value(body).unwrap();
                    set.metadata.uid = Some(format!("rs-{}", self.serial));
                    set.metadata.generation = Some(1);
                    let at = Timestamp::from_second(self.serial.cast_signed()).unwrap();
                    set.metadata.creation_timestamp = Some(meta::wire_time(at));
                    assert!(self.sets.insert(target.name, set).is_none(), "created twice");
                }
                Action::Create { body, .. } => {
                    let mut pod: CachedPod = serde_json::from_value(body).unwrap();
                    let name = format!("pod-{}", self.serial);
                    pod.metadata.name = Some(name.clone());
                    pod.metadata.uid = Some(name.clone());
                    self.pods.insert(name, pod);
                }
                Action::Update { target, subresource, body } => match (&*target.resource.plural, subresource) {
                    ("replicasets", None) => {
                        let mut set: ReplicaSet = serde_json::from_value(body).unwrap();
                        let old = &self.sets[&target.name];
                        set.status = old.status.clone();
                        if set.spec != old.spec {
                            set.metadata.generation = old.metadata.generation.map(|g| g + 1);
                        }
                        self.sets.insert(target.name, set);
                    }
                    ("replicasets", Some("status")) => {
                        let set: ReplicaSet = serde_json::from_value(body).unwrap();
                        let status: Option<ReplicaSetStatus> = set.status;
                        self.sets.get_mut(&target.name).unwrap().status = status;
                    }
                    ("deployments", Some("status")) => {
                        let deployment: Deployment = serde_json::from_value(body).unwrap();
                        self.deployment.status = deployment.status;
                        self.deployment.metadata.annotations = deployment.metadata.annotations;
                    }
                    other => panic!("{other:?}"),
                },
                Action::Delete { target, .. } if target.resource.plural == "pods" => {
                    self.pods.remove(&target.name);
                }
                Action::Delete { target, .. } => {
                    self.sets.remove(&target.name);
                }
                Action::Event { message, .. } => {
                    self.events.push(message);
                    done -= 1;
                }
                Action::Wake { .. } => done -= 1,
                other => panic!("{other}"),
            }
        }
        done
    }

    fn step(&mut self, choice: usize) -> usize {
        let names: Vec<String> = self.sets.keys().cloned().collect();
        match choice % 3 {
            0 => self.step_deployment(),
            1 if !names.is_empty() => self.step_set(&names[choice / 3 % names.len()]),
            _ => self.make_ready(choice / 3),
        }
    }

    fn settle(&mut self) {
        for _ in 0..1000 {
            let mut done = self.step_deployment();
            for name in self.sets.keys().cloned().collect::<Vec<_>>() {
                done += self.step_set(&name);
            }
            done += self.make_ready(0);
            if done == 0 {
                return;
            }
        }
        panic!("does not converge: {:?}", self.sets);
    }

    fn available(&self) -> i32 {
        i32::try_from(self.pods.values().filter(|pod| pods::is_ready(pod)).count()).unwrap()
    }

    fn sizes(&self) -> Vec<i32> {
        self.sets.values().map(Replicating::replicas).filter(|n| *n > 0).collect()
    }

    fn condition(&self, kind: &str) -> (String, String) {
        let status = self.deployment.status.as_ref().unwrap();
        let conditions = status.conditions.as_ref().unwrap();
        let condition = conditions.iter().find(|condition| condition.type_ == kind).unwrap();
        (condition.status.clone(), condition.reason.clone().unwrap())
    }
}

use k8s_openapi::api::apps::v1::DeploymentSpec;

fn template(image: &str) -> serde_json::Value {
    json!({
        "metadata": { "labels": { "app": "web" } },
        "spec": { "containers": [{ "name": "main", "image": image }] },
    })
}

fn rolling(surge: impl serde::Serialize, unavailable: impl serde::Serialize) -> serde_json::Value {
    json!({ "type": "RollingUpdate", "rollingUpdate": { "maxSurge": surge, "maxUnavailable": unavailable } })
}

#[test]
fn a_deployment_comes_up_and_says_so() {
    let mut world = World::new(3, rolling("25%", "25%"));
    world.settle();
    assert_eq!((world.available(), world.sizes()), (3, vec![3]));
    assert_eq!(world.condition("Available"), ("True".into(), "MinimumReplicasAvailable".into()));
    assert_eq!(world.condition("Progressing"), ("True".into(), "NewReplicaSetAvailable".into()));
    assert_eq!(meta::annotation(&world.deployment, REVISION), Some("1"));
    let name = world.sets.keys().next().unwrap().clone();
    assert_eq!(world.events, [format!("Scaled up replica set {name} from 0 to 3")]);
    let status = world.deployment.status.clone().unwrap();
    assert_eq!(status.observed_generation, Some(1));
    assert_eq!(status.updated_replicas, Some(3));
    assert_eq!(status.terminating_replicas, Some(0));
    assert_eq!(status.conditions.unwrap()[0].type_, "Available");
}

#[test]
fn rolling_back_reuses_the_old_set_under_a_new_revision() {
    let mut world = World::new(2, rolling(1, 0));
    world.settle();
    for image in ["two", "one"] {
        world.roll_out(image);
        world.settle();
    }
    assert_eq!(world.sets.len(), 2);
    assert_eq!(meta::annotation(&world.deployment, REVISION), Some("3"));
    let current = world.sets.values().find(|set| set.replicas() == 2).unwrap();
    assert_eq!(meta::annotation(current, "deployment.kubernetes.io/revision-history"), Some("1"));
    assert_eq!(meta::annotation(current, REVISION), Some("3"));
}

#[test]
fn a_rollback_that_also_scales_ends_the_timeout_of_the_abandoned_rollout() {
    let mut world = World::new(3, rolling(1, 0));
    world.settle();

    // The new pod never becomes ready.
    world.roll_out("two");
    for _ in 0..4 {
        world.step_deployment();
        for name in world.sets.keys().cloned().collect::<Vec<_>>() {
            world.step_set(&name);
        }
    }
    world.now = meta::after_seconds(world.now, 700);
    world.step_deployment();
    assert_eq!(world.condition("Progressing"), ("False".into(), "ProgressDeadlineExceeded".into()));

    world.roll_out("one");
    world.change(|spec| spec.replicas = Some(2));
    world.step_deployment();
    assert_eq!(world.condition("Progressing"), ("True".into(), "ReplicaSetUpdated".into()));
}

#[test]
fn min_ready_seconds_can_be_unset_again() {
    let mut world = World::new(1, rolling(1, 0));
    for seconds in [Some(30), None] {
        world.change(|spec| spec.min_ready_seconds = seconds);
        world.step_deployment();
        let set = world.sets.values().next().unwrap();
        assert_eq!(set.spec.as_ref().unwrap().min_ready_seconds, seconds);
    }
}

#[test]
fn a_terminating_deployment_updates_its_new_set_but_creates_and_scales_none() {
    let mut world = World::new(2, rolling(1, 0));
    world.settle();
    world.deployment.metadata.deletion_timestamp = Some(meta::wire_time(world.now));

    world.deployment.metadata.annotations.get_or_insert_default().insert("team".to_owned(), "shop".to_owned());
    world.change(|spec| (spec.min_ready_seconds, spec.replicas) = (Some(3), Some(5)));
    world.step_deployment();
    let set = world.sets.values().next().unwrap();
    assert_eq!(set.spec.as_ref().unwrap().min_ready_seconds, Some(3));
    assert_eq!(meta::annotation(set, "team"), Some("shop"));

    world.roll_out("two");
    world.step_deployment();
    assert_eq!(world.sizes(), [2]);
}

#[test]
fn history_is_kept_to_its_limit() {
    let mut world = World::new(1, rolling(1, 0));
    for image in ["a", "b", "c", "d", "e"] {
        world.roll_out(image);
        world.settle();
    }
    assert_eq!(world.sets.len(), 3, "the present one and two of the past");
    assert_eq!(meta::annotation(&world.deployment, REVISION), Some("5"));
}

#[test]
fn recreate_never_mixes_two_templates() {
    let mut world = World::new(3, json!({ "type": "Recreate" }));
    world.settle();
    world.roll_out("two");
    for choice in 0..200 {
        world.step(choice);
        let images: std::collections::BTreeSet<_> =
            world.pods.values().map(|pod| pod.spec.containers[0].image.clone()).collect();
        assert!(images.len() <= 1, "{images:?}");
    }
    world.settle();
    assert_eq!((world.available(), world.sets.len()), (3, 2));
}

#[test]
fn a_paused_deployment_scales_but_does_not_roll() {
    let mut world = World::new(2, rolling(1, 0));
    world.settle();
    world.change(|spec| spec.paused = Some(true));
    world.roll_out("two");
    world.change(|spec| spec.replicas = Some(4));
    world.settle();
    assert_eq!((world.available(), world.sets.len()), (4, 1));
    assert_eq!(world.condition("Progressing"), ("Unknown".into(), "DeploymentPaused".into()));
    world.change(|spec| spec.paused = None);
    world.settle();
    assert_eq!((world.available(), world.sets.len()), (4, 2));
}

#[test]
fn a_rollout_that_stands_still_is_reported() {
    let mut world = World::new(1, rolling(1, 0));
    world.settle();
    world.roll_out("broken");
    for choice in [0, 1, 4, 0, 1, 4, 0] {
        world.step(choice);
    }
    world.now = "2026-01-01T01:00:00Z".parse().unwrap();
    world.step_deployment();
    assert_eq!(world.condition("Progressing"), ("False".into(), "ProgressDeadlineExceeded".into()));
    assert_eq!(world.available(), 1, "the old pod still serves");
}

#[test]
fn scaling_in_a_rollout_keeps_the_proportion() {
    let mut world = World::new(10, rolling(3, 2));
    world.settle();
    world.roll_out("two");
    for choice in [0, 1, 4, 0, 1, 4, 0] {
        world.step(choice);
    }
    assert_eq!(world.sizes().iter().sum::<i32>(), 13);
    world.change(|spec| spec.replicas = Some(20));
    world.step_deployment();
    let mut sizes = world.sizes();
    sizes.sort_unstable();
    assert_eq!(sizes, [9, 14], "5 and 8 of 13 became 9 and 14 of 23");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn a_rolling_update_stays_within_its_bounds(
        replicas in 1..8_i32,
        surge in 0..4_i32,
        unavailable in 0..4_i32,
        choices in proptest::collection::vec(0..64_usize, 0..120),
    ) {
        let strategy = json!({ "rollingUpdate": { "maxSurge": surge, "maxUnavailable": unavailable } });
        let mut world = World::new(replicas, strategy);
        world.settle();
        let unavailable = if surge == 0 && unavailable == 0 { 1 } else { unavailable.min(replicas) };
        for (index, choice) in choices.into_iter().enumerate() {
            if index % 40 == 0 {
                world.roll_out(&format!("image-{index}"));
            }
            world.step(choice);
            prop_assert!(world.available() >= replicas - unavailable, "{} available", world.available());
            prop_assert!(world.sizes().iter().sum::<i32>() <= replicas + surge, "{:?}", world.sizes());
        }
        world.settle();
        prop_assert_eq!(world.sizes(), vec![replicas]);
        prop_assert_eq!(world.available(), replicas);
    }
}

#[test]
fn a_taken_name_is_counted_and_avoided() {
    let World { deployment, now, .. } = World::new(1, json!({}));
    let taken = format!("web-{}", template_hash(&deployment.spec.as_ref().unwrap().template));
    let step = |deployment| {
        reconcile(&Observed { deployment, replica_sets: Vec::new(), pods: Vec::new(), failure: None, now }, |name| {
            name == taken
        })
    };

    let counted = crate::testing::written(&step(Arc::new(deployment))).clone();
    assert_eq!(counted["status"]["collisionCount"], 1);
    assert!(matches!(&step(crate::testing::parse(counted))[0], Action::Create { target, .. } if target.name != taken));
}

#[test]
fn a_rejected_replica_set_is_reported_and_tried_again() {
    let mut world = World::new(1, rolling(1, 0));
    world.failure = Some(Failure { reason: "FailedCreate", message: "quota".to_owned() });
    for (sets, reason) in [(0, "ReplicaSetCreateError"), (1, "NewReplicaSetCreated")] {
        world.step_deployment();
        assert_eq!((world.sets.len(), world.condition("Progressing").1.as_str()), (sets, reason));
    }
}

#[test]
fn another_spelling_of_a_quantity_starts_no_rollout() {
    let mut world = World::new(1, rolling(1, 0));
    for (memory, sets) in [("1Gi", 1), ("1073741824", 1), ("1G", 2)] {
        let mut template = template("one");
        template["spec"]["containers"][0]["resources"] = json!({ "limits": { "memory": memory } });
        world.change(|spec| spec.template = serde_json::from_value(template).unwrap());
        world.settle();
        assert_eq!(world.sets.len(), sets, "{memory}");
    }
}

#[test]
fn the_longest_name_gives_valid_names() {
    let mut world = World::new(1, rolling(1, 0));
    world.deployment.metadata.name = Some("x".repeat(253));
    world.settle();
    assert_eq!(world.sets.keys().next().unwrap().len(), 253);
    assert_eq!(world.pods.values().next().unwrap().metadata.generate_name.as_ref(), world.sets.keys().next());
}

#[test]
fn recreate_waits_for_an_old_sets_status_but_not_for_its_finalizer() {
    let mut world = World::new(2, json!({ "type": "Recreate" }));
    world.settle();
    world.sets.values_mut().next().unwrap().metadata.deletion_timestamp = Some(meta::wire_time(world.now));
    world.pods.clear();
    world.roll_out("two");

    world.step_deployment();
    world.step_deployment();
    assert_eq!(world.sets.len(), 1);
    world.settle();
    assert_eq!((world.available(), world.sizes()), (2, vec![2]));
}

#[test]
fn the_new_sets_failure_comes_first() {
    let mut world = World::new(1, rolling(1, 0));
    world.settle();
    world.roll_out("two");
    world.settle();
    for set in world.sets.values_mut() {
        let reason = meta::annotation(&*set, REVISION);
        let conditions = json!([{ "type": "ReplicaFailure", "status": "True", "reason": reason }]);
        set.status.as_mut().unwrap().conditions = serde_json::from_value(conditions).unwrap();
    }

    world.step_deployment();
    assert_eq!(world.condition("ReplicaFailure").1, "2");
}

#[test]
fn a_set_that_is_not_scaled_keeps_its_size_annotations() {
    let mut world = World::new(2, rolling(1, 0));
    world.settle();
    world.change(|spec| spec.paused = Some(true));
    world.change(|spec| spec.strategy = serde_json::from_value(rolling(5, 0)).unwrap());
    world.settle();
    assert_eq!(meta::annotation(world.sets.values().next().unwrap(), MAX_REPLICAS), Some("3"));
}

#[test]
fn recreate_waits_only_for_pods_that_its_selector_matches() {
    let mut world = World::new(1, json!({ "type": "Recreate" }));
    world.settle();
    let pods = world.pods.clone();
    world.change(|spec| spec.replicas = Some(0));
    world.settle();
    world.pods = pods;
    world.roll_out("two");

    world.step_deployment();
    assert_eq!(world.sets.len(), 1);
    world.pods.values_mut().next().unwrap().metadata.labels = None;
    world.step_deployment();
    assert_eq!(world.sets.len(), 2);
}

#[test]
fn a_paused_deployment_does_not_prune_the_set_that_it_scales_up() {
    let mut world = World::new(0, rolling(1, 0));
    world.change(|spec| spec.revision_history_limit = Some(0));
    world.settle();
    world.change(|spec| spec.paused = Some(true));
    world.change(|spec| spec.replicas = Some(2));
    world.roll_out("two");

    world.settle();
    assert_eq!(world.sizes(), [2]);
}
