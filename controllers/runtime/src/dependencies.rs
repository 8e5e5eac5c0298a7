//! Which actions of a reconcile depend on which.
//!
//! Admission policies and webhooks refuse single objects, often for ever. Such a write must hold up only what depends on it:
//!
//! - An Event depends on the write before it, which it reports.
//! - A write depends on the earlier writes of the same object.
//! - Everything depends on an earlier *prerequisite*, such as the Job status that records a pod before its finalizer goes. Every
//!   write is one, unless [`Independent::of`] names it for its controller.
//! - After a failed creation, the others of that resource wait for the retry, which starts with another one.
//!
//! A conflict ends the reconcile whichever write meets it, since the decision rested on a stale cache.

use std::{collections::HashSet, mem::discriminant};

use xebec_controllers_core::{Action, Resource, Target};
use xebec_failpoints::control_loops::Bug;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Create,
    /// An update or a patch of the object.
    Change,
    /// An adoption or a release: a patch of the owner references.
    ChangeOwners,
    /// An update or a patch of its status.
    ChangeStatus,
    Delete,
}

const ANY_RESOURCE: &str = "*";

/// The writes of one controller on which no other object's write depends, by verb and resource.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Independent(&'static [(Verb, &'static str)]);

impl Independent {
    pub(crate) fn of(controller: &str) -> Self {
        use Verb::{Change, ChangeOwners, ChangeStatus, Create, Delete};

        if Bug::FailedActionEndsReconcile.is_enabled() {
            return Self::default();
        }

        Self(match controller {
            // A workload's status only reports. A pod that could not be adopted still counts, since the selector has it.
            "replicaset-controller" => &[(ChangeStatus, "replicasets"), (ChangeOwners, "pods")],
            "replicationcontroller-controller" => &[(ChangeStatus, "replicationcontrollers"), (ChangeOwners, "pods")],
            // Pods need their revision to exist, whatever its number and its owner.
            "daemonset-controller" => &[
                (ChangeStatus, "daemonsets"),
                (Change, "pods"),
                (ChangeOwners, "pods"),
                (Delete, "pods"),
                (Change, "controllerrevisions"),
                (ChangeOwners, "controllerrevisions"),
                (Delete, "controllerrevisions"),
            ],
            // The same. A parallel set creates its next member's claims after a pod, and they do not depend on it.
            "statefulset-controller" => &[
                (ChangeStatus, "statefulsets"),
                (Create, "pods"),
                (Change, "pods"),
                (ChangeOwners, "pods"),
                (Delete, "pods"),
                (Change, "controllerrevisions"),
                (ChangeOwners, "controllerrevisions"),
                (Delete, "controllerrevisions"),
            ],
            // It deletes only its history.
            "deployment-controller" => &[(ChangeOwners, "replicasets"), (Delete, "replicasets")],
            // Adoptions are a reconcile of their own here.
            "job-controller" | "job-tracking-controller" => {
                &[(Change, "pods"), (ChangeOwners, "pods"), (Delete, "pods")]
            }
            // A new slice is a prerequisite, since it may replace one that is then deleted.
            "endpointslice-controller" | "endpointslice-mirroring-controller" => {
                &[(Change, "endpointslices"), (Delete, "endpointslices")]
            }
            // The owner's finalizer goes in a later reconcile, once the graph has no dependent left.
            "garbage-collector-controller" => &[(ChangeOwners, ANY_RESOURCE)],
            "node-lifecycle-controller" => &[(Change, "nodes"), (ChangeStatus, "pods")],
            "node-ipam-controller" => &[(Change, "nodes")],
            "namespace-controller" => &[(ChangeStatus, "namespaces")],
            "serviceaccount-controller" => &[(Create, "serviceaccounts")],
            "node-lb-controller" | "service-lb-controller" => &[(ChangeStatus, "services")],
            // The Node's status, which keeps the kubelet from mounting, is a prerequisite of a detachment.
            "persistentvolume-attach-detach-controller" => &[(Delete, "volumeattachments")],
            _ => &[],
        })
    }

    fn contains(self, action: &Action) -> bool {
        let Some((verb, target)) = written(action) else { return false };
        self.0.contains(&(verb, &*target.resource.plural)) || self.0.contains(&(verb, ANY_RESOURCE))
    }
}

fn written(action: &Action) -> Option<(Verb, &Target)> {
    match action {
        Action::Create { target, .. } => Some((Verb::Create, target)),
        Action::Delete { target, .. } => Some((Verb::Delete, target)),
        Action::Patch { target, subresource: None, body } if body["metadata"].get("ownerReferences").is_some() => {
            Some((Verb::ChangeOwners, target))
        }
        Action::Update { target, subresource, .. } | Action::Patch { target, subresource, .. } => match *subresource {
            None => Some((Verb::Change, target)),
            Some("status") => Some((Verb::ChangeStatus, target)),
            Some(_) => None,
        },
        _ => None,
    }
}

/// One action, with the Events that follow it.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) action: Action,
    pub(crate) events: Vec<Action>,
    pub(crate) is_prerequisite: bool,
}

impl Step {
    /// The existing object that it writes.
    pub(crate) fn object(&self) -> Option<&Target> {
        written(&self.action).filter(|(verb, _)| *verb != Verb::Create).map(|(_, target)| target)
    }

    /// The resource of the object that it creates.
    pub(crate) fn creates(&self) -> Option<&Resource> {
        written(&self.action).filter(|(verb, _)| *verb == Verb::Create).map(|(_, target)| &target.resource)
    }

    fn can_run_beside(&self, next: &Self) -> bool {
        match (&self.action, &next.action) {
            (Action::Create { target: a, .. }, Action::Create { target: b, .. }) => a.resource == b.resource,
            (Action::Delete { .. }, Action::Delete { .. }) | (Action::DeleteAll { .. }, Action::DeleteAll { .. }) => {
                true
            }
            (a, b) => !self.is_prerequisite && !next.is_prerequisite && discriminant(a) == discriminant(b),
        }
    }
}

/// Groups the actions into stages, which run in order. The steps of one stage may be in flight together.
pub(crate) fn stages(actions: Vec<Action>, independent: Independent) -> Vec<Vec<Step>> {
    let mut stages: Vec<Vec<Step>> = Vec::new();
    let mut objects_of_stage = HashSet::new();

    for action in actions.into_iter().filter(|action| !matches!(action, Action::Wake { .. })) {
        if matches!(action, Action::Event { .. })
            && let Some(previous) = stages.last_mut().and_then(|stage| stage.last_mut())
        {
            previous.events.push(action);
            continue;
        }

        let step = Step { is_prerequisite: !independent.contains(&action), action, events: Vec::new() };
        let object = step.object().cloned();
        let is_repeated = object.as_ref().is_some_and(|object| objects_of_stage.contains(object));
        match stages.last_mut() {
            Some(stage) if !is_repeated && stage[0].can_run_beside(&step) => stage.push(step),
            _ => {
                objects_of_stage.clear();
                stages.push(vec![step]);
            }
        }
        objects_of_stage.extend(object);
    }
    stages
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{
        batch::v1::Job,
        core::v1::{Node, Pod},
    };
    use serde_json::{from_value, json};

    use super::*;

    /// Each stage's number of steps, of Events, and of prerequisites.
    fn shape(controller: &str) -> Vec<[usize; 3]> {
        let pod = |name: &str| from_value::<Pod>(json!({"metadata": {"name": name}})).unwrap();
        let actions = vec![
            Action::update_status(&Job::default()),
            Action::patch(&pod("a"), json!({})),
            Action::patch(&pod("b"), json!({})),
            Action::patch(&pod("a"), json!({})),
            Action::delete(&pod("a")),
            Action::normal(&pod("a"), "SuccessfulDelete", String::new()),
            Action::delete(&pod("b")),
        ];

        let count = |stage: &Vec<Step>| {
            let events = stage.iter().map(|step| step.events.len()).sum();
            [stage.len(), events, stage.iter().filter(|step| step.is_prerequisite).count()]
        };
        stages(actions, Independent::of(controller)).iter().map(count).collect()
    }

    #[test]
    fn independent_writes_of_different_objects_share_a_stage() {
        assert_eq!(shape("job-controller"), [[1, 0, 1], [2, 0, 0], [1, 0, 0], [2, 1, 0]]);
        assert_eq!(
            shape("persistentvolume-binder-controller"),
            [[1, 0, 1], [1, 0, 1], [1, 0, 1], [1, 0, 1], [2, 1, 2]]
        );
    }

    #[test]
    fn no_node_waits_for_the_pod_cidr_of_another() {
        let node = |name| from_value::<Node>(json!({"metadata": {"name": name}})).unwrap();
        let patches = ["a", "b"].map(|name| Action::patch(&node(name), json!({"spec": {}})));

        assert_eq!(stages(patches.into(), Independent::of("node-ipam-controller")).len(), 1);
    }
}
