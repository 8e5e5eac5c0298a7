//! Priority, DefaultTolerationSeconds and PodTopologyLabels.

use serde_json::{Value, json};
use xebec_api::typed::enums::TaintEffect;
use xebec_api::{Status, meta};

use super::{Operation, Request, Snapshot};
use crate::validate::SYSTEM_PRIORITIES;

/// How long a pod stays on a node that is not ready or not reachable.
const TOLERATION_SECONDS: i64 = 300;

pub(super) fn priority(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &mut Value) -> Result<(), Status> {
    if request.operation == Operation::Update
        && request.is("", "pods")
        && let Some(old) = request.old
    {
        // A client that sends its manifest again does not know what admission added to it.
        for path in [["spec", "priority"], ["spec", "preemptionPolicy"]] {
            if let (None, Some(value)) = (meta::get(pod, &path), meta::get(old, &path)) {
                meta::set(pod, &path, value.clone());
            }
        }
    }

    if !request.creates("", "pods") {
        return Ok(());
    }

    let name = meta::str_at(pod, &["spec", "priorityClassName"]).to_owned();
    let (class_name, value, policy) = if name.is_empty() {
        default_class(snapshot)
    } else {
        let class = snapshot.get("scheduling.k8s.io", "priorityclasses", "", &name);
        let built_in = SYSTEM_PRIORITIES.iter().find(|(class, _)| *class == name).map(|(_, value)| *value);
        match (class, built_in) {
            (Some(class), _) => (
                name,
                meta::i64_at(&class, &["value"]).unwrap_or(0),
                meta::str_at(&class, &["preemptionPolicy"]).to_owned(),
            ),
            (None, Some(value)) => (name, value, String::new()),
            (None, None) => return Err(request.forbidden(format!("no PriorityClass with name {name} was found"))),
        }
    };

    // The default class, or the stored form of a built-in one, may be among the unanswered lookups.
    if !snapshot.is_complete() {
        return Ok(());
    }

    let given = meta::i64_at(pod, &["spec", "priority"]);
    if let Some(given) = given.filter(|given| *given != value) {
        return Err(request.forbidden(format!(
            "the integer value of priority ({given}) must not be provided in pod spec; \
             priority admission controller computed {value} from the given PriorityClass name"
        )));
    }
    if !class_name.is_empty() {
        meta::set(pod, &["spec", "priorityClassName"], class_name.into());
    }
    meta::set(pod, &["spec", "priority"], value.into());

    let policy = if policy.is_empty() { "PreemptLowerPriority".into() } else { policy };
    if let Some(given) =
        meta::get(pod, &["spec", "preemptionPolicy"]).and_then(Value::as_str).filter(|given| *given != policy)
    {
        return Err(request.forbidden(format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; \
             priority admission controller computed {policy} from the given PriorityClass name"
        )));
    }
    meta::set(pod, &["spec", "preemptionPolicy"], policy.into());
    Ok(())
}

/// Of several global defaults the one with the lowest value counts.
fn default_class(snapshot: &dyn Snapshot) -> (String, i64, String) {
    let classes = snapshot.list("scheduling.k8s.io", "priorityclasses", "");
    let default = classes
        .iter()
        .filter(|class| meta::bool_at(class, &["globalDefault"]))
        .min_by_key(|class| meta::i64_at(class, &["value"]).unwrap_or(0));
    default.map_or((String::new(), 0, String::new()), |class| {
        let policy = meta::str_at(class, &["preemptionPolicy"]).to_owned();
        (meta::name(class).to_owned(), meta::i64_at(class, &["value"]).unwrap_or(0), policy)
    })
}

pub(super) fn toleration_seconds(request: &Request<'_>, pod: &mut Value) {
    let writes = matches!(request.operation, Operation::Create | Operation::Update) && request.subresource.is_empty();
    if !writes || !request.is("", "pods") {
        return;
    }

    for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let tolerated = meta::list_at(pod, &["spec", "tolerations"]).iter().any(|toleration| {
            let own = meta::str_at(toleration, &["key"]);
            let effect = meta::str_at(toleration, &["effect"]);
            (own == key || own.is_empty()) && (effect.is_empty() || TaintEffect::NoExecute.is(effect))
        });
        if !tolerated {
            let toleration = json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": TOLERATION_SECONDS});
            meta::push(pod, &["spec", "tolerations"], toleration);
        }
    }
}

/// PodTopologyLabels (KEP-4742): a pod gets the zone and region of its node, for the downward API to read. The labels
/// of a Binding go to its pod.
pub(super) fn topology_labels(snapshot: &dyn Snapshot, request: &Request<'_>, object: &mut Value) {
    let binds = request.is("", "bindings") || (request.is("", "pods") && request.subresource == "binding");
    let name = match request.operation {
        Operation::Create if binds => meta::str_at(object, &["target", "name"]),
        _ if request.creates("", "pods") => meta::str_at(object, &["spec", "nodeName"]),
        _ => "",
    };
    if name.is_empty() {
        return;
    }
    let Some(node) = snapshot.get("", "nodes", "", name) else { return };

    for key in ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"] {
        if let Some(value) = meta::label(&node, key) {
            meta::set_label(object, key, value);
        }
    }
}

/// At most one PriorityClass is the global default.
pub(super) fn single_default_priority(
    snapshot: &dyn Snapshot,
    request: &Request<'_>,
    class: &Value,
) -> Result<(), Status> {
    let is_default = |class: &Value| class["globalDefault"] == true;
    if !request.is("scheduling.k8s.io", "priorityclasses") || !is_default(class) || request.old.is_some_and(is_default)
    {
        return Ok(());
    }
    match default_class(snapshot) {
        (other, ..) if other.is_empty() || other == meta::name(class) => Ok(()),
        (other, ..) => Err(request
            .forbidden(format!("PriorityClass {other} is already marked as default. Only one default can exist"))),
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_world::World;
    use super::*;
    use crate::context::{User, test_context};
    use xebec_api::GroupResource;

    fn run(world: &World, mut pod: Value) -> Result<Value, String> {
        let (ctx, resource) = (test_context(User::default()), GroupResource::new("", "pods"));
        let request = Request {
            operation: Operation::Create,
            resource: &resource,
            subresource: "",
            namespace: "ns",
            name: "p",
            old: None,
            ctx: &ctx,
        };
        toleration_seconds(&request, &mut pod);
        priority(world, &request, &mut pod).map(|()| pod).map_err(|status| status.message)
    }

    #[test]
    fn pods_get_priority_and_tolerations() {
        let world = World::default()
            .with("scheduling.k8s.io/priorityclasses//high", json!({"metadata": {"name": "high"}, "value": 9}))
            .with(
                "scheduling.k8s.io/priorityclasses//std",
                json!({"metadata": {"name": "std"}, "value": 3, "globalDefault": true}),
            );
        let pod = run(&world, json!({"spec": {}})).expect("admitted");
        assert_eq!((&pod["spec"]["priority"], &pod["spec"]["priorityClassName"]), (&json!(3), &json!("std")));
        assert_eq!(pod["spec"]["tolerations"].as_array().map(Vec::len), Some(2));
        let pod = run(&world, json!({"spec": {"priorityClassName": "high", "tolerations": [{"operator": "Exists"}]}}))
            .expect("admitted");
        assert_eq!(
            (&pod["spec"]["priority"], pod["spec"]["tolerations"].as_array().map(Vec::len)),
            (&json!(9), Some(1))
        );
        assert!(run(&world, json!({"spec": {"priorityClassName": "nope"}})).is_err());
        assert!(run(&world, json!({"spec": {"priority": 7}})).is_err());
        assert_eq!(run(&World::default(), json!({"spec": {}})).expect("admitted")["spec"]["priority"], json!(0));
    }
}
