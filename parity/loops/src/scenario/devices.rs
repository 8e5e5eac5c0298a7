//! Dynamic resource allocation: GPUs on each node, and network devices that one rack reaches.

use serde_json::{Value, json};

use super::{
    Builder, PodEvent, Target,
    objects::{NODES, PRIORITY_MAX, merged, object},
};

const GPU: &str = "gpu.example.com";
const NETWORK: &str = "net.example.com";

fn selectors(expression: &str) -> Value {
    json!([{"cel": {"expression": expression}}])
}

fn configuration(value: &str) -> Value {
    json!({"driver": GPU, "parameters": {"sharing": value}})
}

fn devices(builder: &mut Builder) -> Value {
    let count = builder.rng.within(2, 6);
    let device = |index| {
        let attributes = json!({
            "model": {"string": builder.rng.pick(&["a", "b"])},
            "firmware": {"version": builder.rng.pick(&["1.2.0", "1.10.0"])},
            "example.com/numa": {"int": builder.rng.below(2)},
        });
        let capacity = json!({"memory": {"value": builder.rng.pick(&["16Gi", "80Gi"])}});
        json!({"name": format!("device{index}"), "attributes": attributes, "capacity": capacity})
    };
    (0..count).map(device).collect()
}

/// A node reaches one slice of each driver, since upstream tries pools and slices in no particular order.
fn slice(builder: &mut Builder, name: &str, driver: &str, nodes: &Value) -> Value {
    let pool = json!({"name": name, "generation": 1, "resourceSliceCount": 1});
    let spec = merged(json!({"driver": driver, "pool": pool, "devices": devices(builder)}), nodes);
    object("ResourceSlice", name, json!({"spec": spec}))
}

fn publish(builder: &mut Builder) {
    for (name, driver) in [("gpu", GPU), ("net", NETWORK)] {
        let spec = json!({"selectors": selectors(&format!("device.driver == '{driver}'"))});
        builder.create(object("DeviceClass", &builder.scoped(name), json!({"spec": spec})));
    }

    for (letter, ..) in NODES {
        let node = builder.scoped(letter);
        let slice = slice(builder, &node, GPU, &json!({"nodeName": node}));
        builder.create(slice);
    }

    let zone = json!({"key": "topology.kubernetes.io/zone", "operator": "In", "values": [builder.scoped("one")]});
    let nodes = json!({"nodeSelector": {"nodeSelectorTerms": [{"matchExpressions": [zone]}]}});
    let slice = slice(builder, &builder.scoped("rack"), NETWORK, &nodes);
    builder.create(slice);
}

fn alternative(builder: &mut Builder) -> Value {
    let class = *builder.rng.pick(&["gpu", "gpu", "gpu", "net"]);
    let selectors = builder.one_of(json!([
        null,
        null,
        selectors("device.attributes[device.driver].model == 'a'"),
        selectors("device.attributes[device.driver].firmware.isGreaterThan(semver('1.9.0'))"),
        selectors("device.capacity[device.driver].memory.compareTo(quantity('40Gi')) >= 0"),
        selectors("cel.bind(shared, device.attributes['example.com'], has(shared.numa) && shared.numa == 1)"),
    ]));
    json!({"deviceClassName": builder.scoped(class), "selectors": selectors, "count": builder.rng.pick(&[1, 1, 2])})
}

fn request(builder: &mut Builder, name: &str) -> Value {
    if builder.rng.one_in(3) {
        let alternatives = ["best", "good"].map(|name| merged(alternative(builder), &json!({"name": name})));
        return json!({"name": name, "firstAvailable": alternatives});
    }

    let admin_access = builder.rng.one_in(8).then_some(true);
    json!({"name": name, "exactly": merged(alternative(builder), &json!({"adminAccess": admin_access}))})
}

fn claim_spec(builder: &mut Builder) -> Value {
    if builder.rng.one_in(8) {
        let all = merged(alternative(builder), &json!({"allocationMode": "All", "count": null}));
        return json!({"devices": {"requests": [{"name": "first", "exactly": all}]}});
    }

    let mut requests = vec![request(builder, "first")];
    if builder.rng.one_in(3) {
        requests.push(request(builder, "second"));
    }
    let constraints = builder.one_of(json!([
        null, null, [{"matchAttribute": "example.com/numa"}], [{"matchAttribute": format!("{GPU}/model"), "requests": ["first"]}],
    ]));
    let config = builder.one_of(
        json!([null, [{"opaque": configuration("all")}], [{"opaque": configuration("one"), "requests": ["first"]}]]),
    );
    json!({"devices": {"requests": requests, "constraints": constraints, "config": config}})
}

fn create_claim(builder: &mut Builder, number: usize) {
    let spec = claim_spec(builder);
    builder.create(object("ResourceClaim", &format!("claim{number}"), json!({"spec": spec})));
}

fn create_pod(builder: &mut Builder, priority: u64, shares: bool) {
    let own = json!({"name": "own", "resourceClaimTemplateName": format!("template{}", builder.rng.below(3))});
    let shared = json!({"name": "shared", "resourceClaimName": format!("claim{}", builder.rng.below(2))});
    let claims = if shares { builder.one_of(json!([[own], [shared], [own, shared]])) } else { json!([own]) };

    let fields = json!({"resourceClaims": claims, "priorityClassName": format!("p{priority}")});
    let pod = builder.pod(&format!("pod{priority}"), "web", &fields);
    builder.create(pod);
}

pub fn generate(builder: &mut Builder) {
    let namespace = Target::named("Namespace", &builder.namespace);
    builder.patch(&namespace, json!({"metadata": {"labels": {"resource.kubernetes.io/admin-access": "true"}}}));
    let hard = json!({format!("{}.deviceclass.resource.k8s.io/devices", builder.scoped("gpu")): "1k"});
    builder.create(object("ResourceQuota", "devices", json!({"spec": {"hard": hard}})));

    publish(builder);
    for number in 0..3 {
        let spec = claim_spec(builder);
        builder.create(object("ResourceClaimTemplate", &format!("template{number}"), json!({"spec": {"spec": spec}})));
    }
    create_claim(builder, 0);

    // Pods of one priority that wait for the same device would be a tie.
    let mut priorities: Vec<u64> = (1..=PRIORITY_MAX).collect();
    builder.rng.shuffle(&mut priorities);

    // Known differences: for a finished pod, upstream reserves a shared claim and creates a generated one again. It may not
    // replace a generated claim that was deleted.
    let shares = builder.rng.percent(60);
    let pods_finish = builder.has_ties;
    builder.operations(|builder| match builder.rng.below(20) {
        0..=3 => builder.delete_any("Pod"),
        4 | 5 if pods_finish => builder.pod_event(PodEvent::Exits(0)),
        6 if pods_finish => builder.disturb_pod(),
        4..=6 => builder.delete_any("Pod"),
        7 if builder.has_ties => builder.delete_any("ResourceClaim"),
        7 => builder.delete(&Target::named("ResourceClaim", "claim0")),
        number @ (8 | 9) => create_claim(builder, number % 2),
        10 => {
            let slice = builder.any("ResourceSlice");
            let devices = devices(builder);
            builder.patch(&slice, json!({"spec": {"devices": devices}}));
        }
        11 if builder.has_ties => builder.disturb_node(),
        _ => create_pod(builder, priorities.pop().expect("there are more priorities than operations"), shares),
    });
}
