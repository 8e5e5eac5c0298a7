//! NodeDeclaredFeatureValidator and PodResizeValidator: a change of a bound pod's spec must be one that its node can follow.
//!
//! A resize that is only too large for what is free now is admitted. The node defers it.

use std::sync::Arc;

use serde_json::Value;
use xebec_api::pod_resources::{amounts, of_pod};
use xebec_api::status::Cause;
use xebec_api::{Quantity, Status, declared_features, meta};

use super::{Operation, Request, Snapshot};

/// NodeDeclaredFeatureValidator.
pub(super) fn check_declared_features(
    snapshot: &dyn Snapshot,
    request: &Request<'_>,
    pod: &Value,
) -> Result<(), Status> {
    let Some(old) = before_change(request, pod, &["", "resize"]) else { return Ok(()) };
    let mut needed = declared_features::for_update(old, pod);
    if needed.is_empty() {
        return Ok(());
    }

    let node = node_of(snapshot, request, pod)?;
    let declared = meta::list_at(&node, &["status", "declaredFeatures"]);
    needed.retain(|feature| !declared.iter().any(|name| name == feature));
    if needed.is_empty() {
        return Ok(());
    }

    let lacking = needed.join(", ");
    let name = meta::name(&node);
    Err(request.forbidden(format!("pod update requires features {lacking} which are not available on node {name:?}")))
}

/// PodResizeValidator.
pub(super) fn check_resize(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &Value) -> Result<(), Status> {
    if before_change(request, pod, &["resize"]).is_none() {
        return Ok(());
    }

    // Autoscalers tell the two rejections apart by the cause.
    let node = node_of(snapshot, request, pod)?;
    let reject = |reason: &str, why: String| {
        Err(request.forbidden(why).with_cause(Cause { reason: reason.to_owned(), ..Cause::default() }))
    };

    if let Some(system) = meta::label(&node, "kubernetes.io/os").filter(|system| *system != "linux") {
        let why = format!("pod resize is only supported on linux nodes, node {:?} is {system:?}", meta::name(&node));
        return reject("UnsupportedPlatform", why);
    }

    let excess = beyond_allocatable(pod, &node);
    if !excess.is_empty() {
        return reject("NodeCapacity", format!("node didn't have enough allocatable resources: {}", excess.join("; ")));
    }
    Ok(())
}

/// The stored pod, if a write to one of these subresources changes the spec of a bound one.
fn before_change<'a>(request: &Request<'a>, pod: &Value, subresources: &[&str]) -> Option<&'a Value> {
    let applies = request.operation == Operation::Update
        && request.is("", "pods")
        && subresources.contains(&request.subresource)
        && !meta::str_at(pod, &["spec", "nodeName"]).is_empty();
    request.old.filter(|old| applies && meta::generation(old) != meta::generation(pod))
}

fn node_of(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &Value) -> Result<Arc<Value>, Status> {
    let name = meta::str_at(pod, &["spec", "nodeName"]);
    snapshot.get("", "nodes", "", name).ok_or_else(|| request.forbidden(format!("node {name:?} not found")))
}

/// Describes each request that the node could not meet even without other pods, in millicores or bytes.
fn beyond_allocatable(pod: &Value, node: &Value) -> Vec<String> {
    let requests = of_pod(pod, "requests");
    let allocatable = amounts(meta::get(node, &["status", "allocatable"]));

    let describe = |name: &str, in_units: fn(Quantity) -> i64| {
        let [wanted, most] = [&requests, &allocatable].map(|list| list.get(name).copied().unwrap_or_default());
        (wanted > most).then(|| format!("{name}, requested: {}, allocatable: {}", in_units(wanted), in_units(most)))
    };
    describe("cpu", Quantity::milli_value).into_iter().chain(describe("memory", Quantity::value)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use xebec_api::{Features, Release};

    use super::super::Plugins;
    use super::super::test_world::{World, with_attributes};
    use super::*;

    fn node(system: &str, declared: &[&str]) -> World {
        let node = json!({"metadata": {"name": "n", "labels": {"kubernetes.io/os": system}},
            "status": {"allocatable": {"cpu": "2", "memory": "1Ki"}, "declaredFeatures": declared}});
        World::default().with("/nodes//n", node)
    }

    /// The spec of a pod whose container has these requests.
    fn requesting(requests: Value) -> Value {
        json!({"nodeName": "n", "containers": [{"resources": {"requests": requests}}]})
    }

    /// The rejection of a resize from a spec without resources; null if there is none.
    fn resize(plugins: Plugins, release: Release, world: &World, spec: &Value) -> Value {
        let old = json!({"metadata": {"generation": 1}, "spec": {"nodeName": spec["nodeName"]}});
        let new = json!({"metadata": {"generation": 2}, "spec": spec});
        let verdict = with_attributes(Operation::Update, "pods/resize", |base| {
            let request = Request { old: Some(&old), ..base.request };
            plugins.run_validating(Features::of(release), world, &request, &new)
        });
        verdict.err().map(|status| status.to_value()).unwrap_or_default()
    }

    #[test]
    fn a_resize_beyond_the_node_is_rejected_from_its_release_on() {
        let world = node("linux", &[]);
        let large = requesting(json!({"cpu": "2500m", "memory": "2Ki"}));
        let newest = |spec: &Value| resize(Plugins::default(), Release::NEWEST, &world, spec);

        let rejection = newest(&large);
        let expected = "pods \"p\" is forbidden: node didn't have enough allocatable resources: \
            cpu, requested: 2500, allocatable: 2000; memory, requested: 2048, allocatable: 1024";
        assert_eq!(rejection["message"], expected);
        assert_eq!(rejection["details"]["causes"], json!([{"reason": "NodeCapacity"}]));

        assert_eq!(newest(&requesting(json!({"cpu": "2"}))), Value::Null);
        assert_eq!(resize(Plugins::default(), Release::OLDEST, &world, &large), Value::Null);
        let without = Plugins { skip_pod_resize: true, ..Plugins::default() };
        assert_eq!(resize(without, Release::NEWEST, &world, &large), Value::Null);
    }

    #[test]
    fn a_resize_needs_a_linux_node_unless_the_pod_has_no_node_yet() {
        let mut spec = requesting(json!({"cpu": "1"}));
        let on = |world: World, spec: &Value| resize(Plugins::default(), Release::NEWEST, &world, spec);

        assert_eq!(on(node("windows", &[]), &spec)["details"]["causes"][0]["reason"], "UnsupportedPlatform");
        assert_eq!(on(World::default(), &spec)["message"], "pods \"p\" is forbidden: node \"n\" not found");

        spec["nodeName"] = Value::Null;
        assert_eq!(on(World::default(), &spec), Value::Null);
    }

    #[test]
    fn a_resize_of_the_whole_pod_needs_a_node_that_declares_it() {
        const FEATURE: &str = declared_features::IN_PLACE_POD_LEVEL_RESOURCES_VERTICAL_SCALING;
        let spec = json!({"nodeName": "n", "resources": {"requests": {"cpu": "1"}}});
        let on = |plugins, declared: &[&str]| resize(plugins, Release::NEWEST, &node("linux", declared), &spec);

        let expected = format!(
            "pods \"p\" is forbidden: pod update requires features {FEATURE} which are not available on node \"n\""
        );
        assert_eq!(on(Plugins::default(), &[])["message"], expected);
        assert_eq!(on(Plugins::default(), &[FEATURE]), Value::Null);
        assert_eq!(on(Plugins { skip_declared_features: true, ..Plugins::default() }, &[]), Value::Null);
    }
}
