//! The Events' sources, and the Events that depend on how a write ended, in upstream's words.

use k8s_openapi::api::core::v1::ObjectReference;
use serde_json::Value;
use xebec_api::meta;
use xebec_controllers_core::{Action, Target};

use crate::execute::Error;

/// The source of a controller's Events. Alerts and event routers match on it.
pub(crate) fn source(controller: &str) -> &str {
    match controller {
        "disruption-controller" | "stale-disruption-controller" => "controllermanager",
        "endpoints-controller" => "endpoint-controller",
        "endpointslice-controller" => "endpoint-slice-controller",
        "endpointslice-mirroring-controller" => "endpoint-slice-mirroring-controller",
        "ephemeral-volume-controller" => "ephemeral_volume",
        "horizontal-pod-autoscaler-controller" => "horizontal-pod-autoscaler",
        "job-tracking-controller" => "job-controller",
        "node-ipam-controller" => "cidrAllocator",
        "node-lifecycle-controller" => "node-controller",
        "persistentvolume-attach-detach-controller" => "attachdetach-controller",
        "persistentvolume-binder-controller" => "persistentvolume-controller",
        "replicationcontroller-controller" => "replication-controller",
        "resourceclaim-controller" | "resourceclaim-release-controller" => "resource_claim",
        "service-lb-controller" | "node-lb-controller" => "service-controller",
        same => same,
    }
}

/// The Event for an update of `object` that was rejected with `error`, where upstream has one.
pub(crate) fn of_rejected_update(target: &Target, object: &Value, error: &str) -> Option<Action> {
    let own = ObjectReference {
        api_version: Some(target.resource.api_version()),
        kind: Some(target.resource.kind.to_string()),
        name: Some(target.name.clone()),
        uid: Some(meta::uid(object).to_owned()),
        namespace: target.namespace.clone(),
        ..ObjectReference::default()
    };

    let name = format!("{}/{}", meta::namespace(object), target.name);
    let (involved, reason, message) = match &*target.resource.kind {
        "Endpoints" => (own, "FailedToUpdateEndpoint", format!("Failed to update endpoint {name}: {error}")),
        "EndpointSlice" => {
            let owner = reference_to(&meta::controller_of(object)?, object);
            (owner, "FailedToUpdateEndpointSlices", format!("Error updating Endpoint Slice {name}: {error}"))
        }
        "HorizontalPodAutoscaler" => (own, "FailedUpdateStatus", error.to_owned()),
        _ => return None,
    };
    Some(Action::Event { involved: Box::new(involved), warning: true, reason, message })
}

/// The Event for the controller of an object that was created, or rejected with `error`.
pub(crate) fn of_creation(kind: &str, object: &Value, error: Option<&str>) -> Option<Action> {
    let owner = meta::controller_of(object)?;
    let name = meta::name(object);
    let member = format!("Create Pod {name} in StatefulSet {}", owner.name);

    let (reason, message) = match (owner.kind, kind, error) {
        ("StatefulSet", "Pod", None) => ("SuccessfulCreate", format!("{member} successful")),
        ("StatefulSet", "Pod", Some(error)) => ("FailedCreate", format!("{member} failed error: {error}")),
        (_, "Pod", None) => ("SuccessfulCreate", format!("Created pod: {name}")),
        (_, "Job", None) => ("SuccessfulCreate", format!("Created job {name}")),
        (_, "Job", Some(error)) => ("FailedCreate", format!("Error creating job: {error}")),
        (_, "ReplicaSet", Some(error)) => {
            ("ReplicaSetCreateError", format!("Failed to create new replica set {name:?}: {error}"))
        }
        (_, "EndpointSlice", Some(error)) => ("FailedToUpdateEndpointSlices", format!("Error creating: {error}")),
        ("Pod", "PersistentVolumeClaim", Some(error)) => ("FailedBinding", format!("create PVC {name}: {error}")),
        (_, _, Some(error)) => ("FailedCreate", format!("Error creating: {error}")),
        (_, _, None) => return None,
    };

    Some(Action::Event { involved: Box::new(reference_to(&owner, object)), warning: error.is_some(), reason, message })
}

fn reference_to(owner: &meta::OwnerReference<'_>, object: &Value) -> ObjectReference {
    ObjectReference {
        api_version: Some(owner.api_version.to_owned()),
        kind: Some(owner.kind.to_owned()),
        name: Some(owner.name.to_owned()),
        uid: Some(owner.uid.to_owned()),
        namespace: object["metadata"]["namespace"].as_str().map(str::to_owned),
        ..ObjectReference::default()
    }
}

/// The source of an Event that upstream reports from a controller which is part of another one here.
pub(crate) fn source_of_reason(reason: &str) -> Option<&'static str> {
    (reason == "ExternalExpanding").then_some("volume_expand")
}

/// What becomes of the Event after a `write` that ended with `error`. Most would not be true.
pub(crate) fn after_failure(event: Action, write: &Action, error: &Error) -> Option<Action> {
    let rejection = match error {
        Error::Request { failure: Some(failure), .. } => Some(&failure.message),
        _ => None,
    };

    match event {
        Action::Event { involved, reason: "SuccessfulDelete", .. } => {
            let message = format!("Error deleting: {}", rejection?);
            Some(Action::Event { involved, warning: true, reason: "FailedDelete", message })
        }
        Action::Event { involved, reason: "SuccessfulUpdate", message, .. } => {
            let message = format!("{} failed error: {}", message.trim_end_matches(" successful"), rejection?);
            Some(Action::Event { involved, warning: true, reason: "FailedUpdate", message })
        }
        event => matches!(write, Action::Delete { .. }).then_some(event),
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;
    use xebec_controllers_core::Failure;

    use super::*;

    #[test]
    fn each_owner_reports_a_creation_in_its_own_words() {
        for (owner, kind, error, expected) in [
            ("ReplicaSet", "Pod", None, Some("event SuccessfulCreate: Created pod: x")),
            ("ReplicaSet", "Pod", Some("no"), Some("event FailedCreate: Error creating: no")),
            ("StatefulSet", "Pod", None, Some("event SuccessfulCreate: Create Pod x in StatefulSet o successful")),
            ("CronJob", "Job", None, Some("event SuccessfulCreate: Created job x")),
            ("DaemonSet", "ControllerRevision", None, None),
        ] {
            let object = json!({"metadata": {"name": "x", "ownerReferences": [{"kind": owner, "name": "o", "controller": true}]}});
            assert_eq!(of_creation(kind, &object, error).map(|event| event.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn a_rejected_write_is_not_reported_as_a_success() {
        let failure = Some(Box::new(Failure { reason: "FailedDelete", message: "no".to_owned() }));
        let error = Error::Request { action: String::new(), failure, source: Box::new(kube::Error::TlsRequired) };
        let (delete, patch) = (Action::delete(&Pod::default()), Action::patch(&Pod::default(), json!({})));

        for (write, reason, expected) in [
            (&delete, "SuccessfulDelete", Some("event FailedDelete: Error deleting: no")),
            (&delete, "Killing", Some("event Killing: Update successful")),
            (&patch, "SuccessfulUpdate", Some("event FailedUpdate: Update failed error: no")),
            (&patch, "ScalingReplicaSet", None),
        ] {
            let message = "Update successful".to_owned();
            let event = Action::Event { involved: Box::default(), warning: false, reason, message };
            assert_eq!(after_failure(event, write, &error).map(|event| event.to_string()).as_deref(), expected);
        }
    }
}
