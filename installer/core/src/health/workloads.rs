//! What follows from objects that wait: for the scheduler, for a controller, or because admission denies their pods.
//!
//! A user sees the denial of a request. Nobody sees that of a controller's, but in an Event.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use xebec_api::url::Url;

use super::{
    Check, Finding,
    finding::{bounded, printable},
    objects::{is_plain_name, recent_events, text, time},
    servers::DeniedWrite,
};
use crate::{extensions::items, names::listed};

/// Time in which a new object has been looked at, also behind a backlog or a failover.
const FIRST_LOOK_MAX: SignedDuration = SignedDuration::from_secs(60);

/// The creation of a pod that admission has denied to a controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The API path of the pod's owner.
    pub owner_path: String,
    /// `KIND NAMESPACE/NAME`
    owner: String,
    by: Denier,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Denier {
    Quota {
        namespace: String,
        name: String,
    },
    Webhook(String),
    Policy(String),
    PodSecurity {
        namespace: String,
    },
    LimitRange {
        namespace: String,
    },
    /// The pod is invalid, although its template was not. Nothing says which mutation has done that.
    Mutation {
        namespace: String,
    },
}

/// What can deny pods, as far as it still exists.
pub struct Deniers<'a> {
    /// A list of ResourceQuotas.
    pub quotas: &'a Value,
    /// A list of ValidatingAdmissionPolicyBindings.
    pub policy_bindings: &'a Value,
    /// A list of MutatingAdmissionPolicyBindings.
    pub mutating_bindings: &'a Value,
    pub webhooks: Vec<&'a str>,
    /// A list of the namespaces that enforce a Pod Security Standard.
    pub secured_namespaces: &'a Value,
    /// A list of LimitRanges.
    pub limit_ranges: &'a Value,
}

impl Deniers<'_> {
    pub fn is_empty(&self) -> bool {
        let lists =
            [self.quotas, self.policy_bindings, self.mutating_bindings, self.secured_namespaces, self.limit_ranges];
        self.webhooks.is_empty() && lists.into_iter().flat_map(items).next().is_none()
    }

    fn contains(&self, denier: &Denier) -> bool {
        match denier {
            Denier::Webhook(name) => self.webhooks.contains(&name.as_str()),
            Denier::Policy(name) => items(self.policy_bindings).any(|binding| binding["spec"]["policyName"] == *name),
            Denier::Quota { namespace, name } => items(self.quotas)
                .any(|quota| quota["metadata"]["namespace"] == *namespace && quota["metadata"]["name"] == *name),
            Denier::PodSecurity { namespace } => {
                items(self.secured_namespaces).any(|secured| secured["metadata"]["name"] == *namespace)
            }
            Denier::LimitRange { namespace } => {
                items(self.limit_ranges).any(|range| range["metadata"]["namespace"] == *namespace)
            }
            Denier::Mutation { namespace } => {
                !self.webhooks.is_empty()
                    || items(self.mutating_bindings).next().is_some()
                    || self.contains(&Denier::LimitRange { namespace: namespace.clone() })
            }
        }
    }
}

/// For a list of pods without a node. The scheduler gives each that it has tried the condition `PodScheduled`.
pub fn of_pending_pods(pods: &Value, now: Timestamp) -> Option<Finding> {
    let is_untried = |pod: &&Value| {
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        pod["spec"]["schedulerName"] == "default-scheduler"
            && !conditions.any(|condition| condition["type"] == "PodScheduled")
    };
    let (pod, since) = longest_waiting(items(pods).filter(is_untried), now)?;

    let message = format!(
        "The scheduler has not tried the pod {pod} since {since:.0}: check args.scheduler, and run `journalctl -u xebec-master` on the \
         master that leads it."
    );
    let needs = vec![format!("pods/binding in {}", pod.split('/').next().unwrap_or_default())];
    Some(Finding { needs, ..Finding::warning(Check::ControlLoops, message).of("scheduler").lasting_since(since) })
}

/// For a list of Deployments. Their controller gives each that it has seen an `observedGeneration`.
pub fn of_deployments(deployments: &Value, now: Timestamp) -> Option<Finding> {
    let is_unseen = |deployment: &&Value| deployment["status"]["observedGeneration"].is_null();
    let (deployment, since) = longest_waiting(items(deployments).filter(is_unseen), now)?;

    let message = format!(
        "The controllers have not acted on the Deployment {deployment} since {since:.0}: check its Events, args.controllers and the FlowSchemas, and run \
         `journalctl -u xebec-master` on the master that leads them."
    );
    let needs = vec![format!("replicasets in {}", deployment.split('/').next().unwrap_or_default())];
    Some(Finding { needs, ..Finding::warning(Check::ControlLoops, message).of("controllers").lasting_since(since) })
}

/// For lists of NetworkPolicies and of the ConfigMaps that nodes enforce. Each of those is named after its policy's UID.
pub fn of_network_policies(policies: &Value, resolved: &Value, now: Timestamp) -> Option<Finding> {
    let uids: BTreeSet<_> = items(resolved).map(|map| text(&map["metadata"]["name"])).collect();
    let is_unresolved = |policy: &&Value| !uids.contains(text(&policy["metadata"]["uid"]));
    let (policy, since) = longest_waiting(items(policies).filter(is_unresolved), now)?;

    let message = format!(
        "The NetworkPolicy {policy} has reached no node since {since:.0}: check args.controllers, and run \
         `kubectl get events -A --field-selector reason=NetworkPolicyNotInForce`."
    );
    Some(Finding::warning(Check::NetworkPolicies, message).of(policy).lasting_since(since))
}

/// The name and creation time of the oldest, if that has waited too long.
fn longest_waiting<'a>(objects: impl Iterator<Item = &'a Value>, now: Timestamp) -> Option<(String, Timestamp)> {
    let alive = objects.map(|object| &object["metadata"]).filter(|metadata| metadata["deletionTimestamp"].is_null());
    let dated = alive.filter_map(|metadata| Some((metadata, time(&metadata["creationTimestamp"])?)));
    let (metadata, created) = dated.min_by_key(|(_, created)| *created)?;

    let name = format!("{}/{}", text(&metadata["namespace"]), text(&metadata["name"]));
    (now.duration_since(created) > FIRST_LOOK_MAX).then_some((name, created))
}

/// From a list of Events with the reason `FailedCreate`: for each owner the latest, if that is a recent denial by one of the
/// `deniers`.
pub fn denials(events: &Value, deniers: &Deniers<'_>, now: Timestamp) -> Vec<Denial> {
    let recent = recent_events(events, now);
    let by_owner: BTreeMap<_, _> = recent.into_iter().filter_map(|event| Some((owner_path(event)?, event))).collect();
    by_owner
        .into_iter()
        .filter_map(|(path, event)| denial(path, event))
        .filter(|denial| deniers.contains(&denial.by))
        .collect()
}

/// Whoever may write an Event chooses its object, so only a plain name in the Event's own namespace becomes a path.
fn owner_path(event: &Value) -> Option<String> {
    let owner = &event["involvedObject"];
    let (api_version, plural) = match text(&owner["kind"]) {
        "ReplicaSet" => ("apps/v1", "replicasets"),
        "StatefulSet" => ("apps/v1", "statefulsets"),
        "DaemonSet" => ("apps/v1", "daemonsets"),
        "Job" => ("batch/v1", "jobs"),
        _ => return None,
    };

    let namespace = text(&event["metadata"]["namespace"]);
    let name = text(&owner["name"]);
    is_plain_name(name).then(|| Url::object(api_version, namespace, plural, name).into())
}

fn denial(owner_path: String, event: &Value) -> Option<Denial> {
    let namespace = text(&event["metadata"]["namespace"]);
    let owner = &event["involvedObject"];
    let owner = format!("{} {namespace}/{}", text(&owner["kind"]), text(&owner["name"]));
    Some(Denial { owner_path, owner, by: Denier::of(text(&event["message"]), namespace)? })
}

impl Denier {
    /// The texts are Kubernetes' own, and neither an Event nor a Status has anything else of the denial.
    fn of(message: &str, namespace: &str) -> Option<Self> {
        let between = |start: &str, end: &str| Some(message.split_once(start)?.1.split_once(end)?.0.to_owned());
        let namespace = namespace.to_owned();

        Some(if let Some(webhook) = between("admission webhook \"", "\"") {
            Self::Webhook(webhook)
        } else if let Some(policy) = between("ValidatingAdmissionPolicy '", "'") {
            Self::Policy(policy)
        } else if message.contains("violates PodSecurity") {
            Self::PodSecurity { namespace }
        } else if [" usage per ", " limit to request ratio per "].iter().any(|words| message.contains(words)) {
            Self::LimitRange { namespace }
        } else if message.contains(" is invalid: ") {
            Self::Mutation { namespace }
        } else {
            Self::Quota {
                namespace,
                name: between("exceeded quota: ", ",").or_else(|| between("failed quota: ", ":"))?,
            }
        })
    }

    /// Its check, its subject, and what a sentence calls it.
    fn describe(&self) -> (Check, String, String) {
        match self {
            Self::Quota { namespace, name } => {
                (Check::Quotas, format!("{namespace}/{name}"), format!("The quota {namespace}/{name}"))
            }
            Self::Webhook(name) => (Check::Webhooks, name.clone(), format!("The webhook {name}")),
            Self::Policy(name) => (Check::Webhooks, name.clone(), format!("The ValidatingAdmissionPolicy {name}")),
            Self::PodSecurity { namespace } => (Check::Webhooks, namespace.clone(), "PodSecurity".to_owned()),
            Self::LimitRange { namespace } => {
                (Check::Quotas, namespace.clone(), format!("A LimitRange in {namespace}"))
            }
            Self::Mutation { namespace } => (Check::Webhooks, namespace.clone(), "Validation".to_owned()),
        }
    }
}

/// One finding for each of the `deniers` that denies other writes than new pods.
pub fn of_denied_writes(writes: &[&DeniedWrite], deniers: &Deniers<'_>) -> Vec<Finding> {
    let mut by_denier = BTreeMap::<Denier, Vec<&DeniedWrite>>::new();
    for write in writes {
        if let Some(denier) = Denier::of(&write.message, &write.namespace).filter(|denier| deniers.contains(denier)) {
            by_denier.entry(denier).or_default().push(write);
        }
    }

    let finding = |(denier, writes): (&Denier, &Vec<&DeniedWrite>)| {
        let place = |write: &&DeniedWrite| match write.namespace.as_str() {
            "" => write.resource.clone(),
            namespace => format!("{} in {namespace}", write.resource),
        };
        let places: BTreeSet<_> = writes.iter().map(place).collect();

        let (check, subject, name) = denier.describe();
        let remedy = if check == Check::Quotas {
            "raise it, or free what it counts"
        } else {
            "exempt the system's users from it"
        };
        let message = format!(
            "{} denies the cluster's own writes of {} ({}): {remedy}.",
            printable(&name),
            listed(&places),
            printable(&writes[0].message)
        );
        let since = writes.iter().map(|write| write.since).min();
        let blocks_leases = writes.iter().any(|write| write.resource == "leases");
        Finding {
            is_denial: true,
            blocks_leases,
            denied: Vec::from_iter(places),
            ..Finding::warning(check, message).of(subject).since(since)
        }
    };
    bounded(by_denier.iter().map(finding).collect(), |rest| {
        format!("{rest} more webhooks, policies and quotas deny writes.")
    })
}

/// Whether the owner of a [`Denial`] still wants a pod that it does not have.
pub fn lacks_pods(owner: &Value) -> bool {
    let status = &owner["status"];
    let count = |value: &Value| value.as_u64().unwrap_or(0);

    match text(&owner["kind"]) {
        "DaemonSet" => count(&status["currentNumberScheduled"]) < count(&status["desiredNumberScheduled"]),
        "Job" => {
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            count(&status["active"]) == 0 && !conditions.any(|condition| condition["status"] == "True")
        }
        _ => count(&status["replicas"]) < count(&owner["spec"]["replicas"]),
    }
}

/// One finding for each that denies.
pub fn of_denials(denials: &[Denial]) -> Vec<Finding> {
    let mut by_denier = BTreeMap::<&Denier, Vec<&Denial>>::new();
    for denial in denials {
        by_denier.entry(&denial.by).or_default().push(denial);
    }

    let finding = |(denier, denials): (&Denier, Vec<&Denial>)| {
        let owners = listed(denials.iter().map(|denial| &denial.owner));
        let events = "run `kubectl get events -A --field-selector reason=FailedCreate`";
        let rest = match denier {
            Denier::Quota { namespace, name } => {
                format!(": run `kubectl -n {namespace} describe quota {name}`, and raise it or free what it counts")
            }
            Denier::Webhook(_) | Denier::Policy(_) => format!(": for its reason, {events}"),
            Denier::PodSecurity { namespace } => {
                format!(
                    ", by the label pod-security.kubernetes.io/enforce of the namespace {namespace}: for its reason, {events}"
                )
            }
            Denier::LimitRange { namespace } => format!(": run `kubectl -n {namespace} describe limitrange`"),
            Denier::Mutation { namespace } => {
                format!(
                    ", which a mutating webhook or policy, or the defaults of a LimitRange in {namespace}, may have changed: for the field, {events}"
                )
            }
        };

        let (check, subject, name) = denier.describe();
        let message = format!("{} denies the pods of {owners}{rest}.", printable(&name));
        Finding { is_denial: true, ..Finding::warning(check, message).of(subject) }
    };

    let (quotas, others): (Vec<_>, Vec<_>) =
        by_denier.into_iter().map(finding).partition(|finding| finding.check == Check::Quotas);
    let mut findings = bounded(others, |rest| format!("{rest} more webhooks and policies deny pods."));
    findings.extend(bounded(quotas, |rest| format!("{rest} more quotas deny pods: run `kubectl get quota -A`.")));
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp::constant(3600, 0);
    const EXCEEDED: &str = "Error creating: pods \"a\" is forbidden: exceeded quota: q, requested: pods=1";

    fn ago(seconds: i64) -> String {
        (NOW - SignedDuration::from_secs(seconds)).to_string()
    }

    fn metadata(age_seconds: i64) -> Value {
        json!({"namespace": "shop", "name": "a", "creationTimestamp": ago(age_seconds)})
    }

    fn event(owner: &str, age_seconds: i64, message: &str) -> Value {
        let owner = json!({"kind": "ReplicaSet", "name": owner});
        json!({"metadata": {"namespace": "shop"}, "involvedObject": owner, "lastTimestamp": ago(age_seconds), "message": message})
    }

    fn denied(events: Value) -> Vec<String> {
        let quotas = json!({"items": [{"metadata": {"namespace": "shop", "name": "q"}}]});
        let policy_bindings = &json!({"items": [{"spec": {"policyName": "owner"}}]});
        let deniers = Deniers {
            quotas: &quotas,
            policy_bindings,
            mutating_bindings: &Value::Null,
            webhooks: vec!["policy.example.com"],
            secured_namespaces: &json!({"items": [{"metadata": {"name": "shop"}}]}),
            limit_ranges: &quotas,
        };
        let denials = denials(&json!({"items": events}), &deniers, NOW);
        of_denials(&denials).into_iter().map(|finding| finding.message.split(':').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn only_an_old_pod_that_the_default_scheduler_never_tried_is_a_finding() {
        let is_found = |age_seconds, scheduler: &str, conditions: Value| {
            let pod = json!({"metadata": metadata(age_seconds), "spec": {"schedulerName": scheduler}, "status": {"conditions": conditions}});
            of_pending_pods(&json!({"items": [pod]}), NOW).is_some()
        };

        assert!(is_found(61, "default-scheduler", json!([])));
        assert!(!is_found(59, "default-scheduler", json!([])));
        assert!(!is_found(61, "another", json!([])));
        assert!(!is_found(61, "default-scheduler", json!([{"type": "PodScheduled", "status": "False"}])));
    }

    #[test]
    fn a_deployment_that_no_controller_has_seen_is_named() {
        let found =
            |status: Value| of_deployments(&json!({"items": [{"metadata": metadata(61), "status": status}]}), NOW);

        assert!(found(json!({})).unwrap().message.contains("the Deployment shop/a since 1970-01-01T00:58:59Z"));
        assert_eq!(found(json!({"observedGeneration": 1})), None);
    }

    #[test]
    fn a_policy_that_was_never_resolved_for_the_nodes_is_named() {
        let mut policy = json!({"metadata": metadata(61)});
        policy["metadata"]["uid"] = "u".into();
        let found = |map: &str| {
            of_network_policies(&json!({"items": [policy]}), &json!({"items": [{"metadata": {"name": map}}]}), NOW)
        };

        assert_eq!(found("other").unwrap().subjects, ["shop/a"]);
        assert_eq!(found("u"), None);
    }

    #[test]
    fn a_quota_and_a_webhook_are_named_with_the_owners_that_they_block() {
        let by_webhook = "Error creating: admission webhook \"policy.example.com\" denied the request: no";

        assert_eq!(
            denied(json!([event("a", 5, EXCEEDED), event("b", 5, EXCEEDED), event("c", 5, by_webhook)])),
            [
                "The webhook policy.example.com denies the pods of ReplicaSet shop/c",
                "The quota shop/q denies the pods of ReplicaSet shop/a, ReplicaSet shop/b"
            ]
        );
    }

    #[test]
    fn a_mutation_that_fails_or_leaves_a_pod_invalid_is_named() {
        let failed =
            "Internal error occurred: admission webhook \"policy.example.com\" returned a patch that does not apply";
        let invalid = "Pod \"b\" is invalid: spec.containers[1].volumeMounts[0].name: Not found";

        let found = denied(json!([event("a", 5, failed), event("b", 5, invalid)]));

        assert_eq!(found[0], "The webhook policy.example.com denies the pods of ReplicaSet shop/a");
        assert!(found[1].starts_with("Validation denies the pods of ReplicaSet shop/b, which a mutating"), "{found:?}");
    }

    #[test]
    fn an_admission_policy_is_named_while_it_is_bound() {
        let by = |policy| {
            format!("pods \"a\" is forbidden: ValidatingAdmissionPolicy '{policy}' with binding 'b' denied request: no")
        };

        assert_eq!(
            denied(json!([event("a", 5, &by("owner")), event("b", 5, &by("unbound"))])),
            ["The ValidatingAdmissionPolicy owner denies the pods of ReplicaSet shop/a"]
        );
    }

    #[test]
    fn pod_security_and_a_limit_range_are_named_with_their_namespace() {
        let insecure = "pods \"a\" is forbidden: violates PodSecurity \"restricted:latest\": runAsNonRoot != true";
        let large = "pods \"b\" is forbidden: maximum memory usage per Container is 1Gi, but limit is 2Gi";

        assert_eq!(
            denied(json!([event("a", 5, insecure), event("b", 5, large)])),
            [
                "PodSecurity denies the pods of ReplicaSet shop/a, by the label pod-security.kubernetes.io/enforce of the namespace shop",
                "A LimitRange in shop denies the pods of ReplicaSet shop/b"
            ]
        );
    }

    #[test]
    fn a_denial_that_is_old_superseded_forged_or_by_a_deleted_quota_does_not_count() {
        let events = json!([
            event("old", 1300, EXCEEDED),
            event("superseded", 5, "Error creating: serviceaccount not found"),
            event("superseded", 50, EXCEEDED),
            event("../../secrets", 5, EXCEEDED),
            event("deleted", 5, "exceeded quota: gone, requested: pods=1"),
        ]);
        assert_eq!(denied(events), [""; 0]);
    }

    #[test]
    fn an_owner_that_has_its_pods_or_has_finished_is_not_blocked() {
        let set = |replicas| json!({"kind": "StatefulSet", "spec": {"replicas": 2}, "status": {"replicas": replicas}});
        let job = |conditions| json!({"kind": "Job", "status": {"conditions": conditions}});

        assert!(lacks_pods(&set(1)) && !lacks_pods(&set(2)));
        assert!(lacks_pods(&job(json!([]))) && !lacks_pods(&job(json!([{"type": "Complete", "status": "True"}]))));
    }

    #[test]
    fn a_quota_that_denies_another_write_is_named_while_it_exists() {
        let write = DeniedWrite {
            namespace: "shop".into(),
            resource: "replicasets".into(),
            since: Timestamp::UNIX_EPOCH,
            message: "exceeded quota: small, used: 1".into(),
        };
        let findings = |quotas: Value| {
            let none = &Value::Null;
            let webhooks = Vec::new();
            let deniers = Deniers {
                quotas: &quotas,
                policy_bindings: none,
                mutating_bindings: none,
                webhooks,
                secured_namespaces: none,
                limit_ranges: none,
            };
            of_denied_writes(&[&write], &deniers)
        };

        let found = findings(serde_json::json!({"items": [{"metadata": {"namespace": "shop", "name": "small"}}]}));
        assert!(
            found[0].message.starts_with("The quota shop/small denies the cluster's own writes of replicasets in shop")
        );
        assert_eq!(findings(Value::Null), []);
    }
}
