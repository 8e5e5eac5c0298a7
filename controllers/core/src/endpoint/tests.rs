use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::{Value, json};

use super::*;
use crate::action::Action;

fn service(extra: Value) -> Arc<Service> {
    let mut body = json!({
        "metadata": { "name": "web", "namespace": "a", "uid": "s", "labels": { "team": "x" } },
        "spec": {
            "clusterIP": "10.96.0.5", "selector": { "app": "web" },
            "ports": [{ "name": "http", "port": 80, "targetPort": "http" }],
        },
    });
    for (key, value) in extra.as_object().unwrap() {
        body["spec"][key] = value.clone();
    }
    Arc::new(serde_json::from_value(body).unwrap())
}

fn pod(index: usize, ready: bool, terminating: bool, port: i32) -> Arc<CachedPod> {
    let mut body = json!({
        "metadata": { "name": format!("p{index:03}"), "namespace": "a", "uid": format!("u{index:03}"),
            "labels": { "app": "web" } },
        "spec": { "nodeName": "n1", "containers": [
            { "name": "main", "ports": [{ "name": "http", "containerPort": port }] },
        ] },
        "status": {
            "phase": "Running", "podIP": format!("10.0.{}.{}", index / 200, index % 200 + 1),
            "conditions": [{ "type": "Ready", "status": if ready { "True" } else { "False" } }],
        },
    });
    if terminating {
        body["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    }
    Arc::new(serde_json::from_value(body).unwrap())
}

/// Applies the actions to a set of slices.
struct Slices {
    slices: BTreeMap<String, Arc<EndpointSlice>>,
    serial: usize,
}

impl Slices {
    fn run(&mut self, service: &Arc<Service>, pods: &[Arc<CachedPod>]) -> Vec<String> {
        let observed = Observed {
            service: service.clone(),
            pods: pods.to_vec(),
            slices: self.slices.values().cloned().collect(),
            nodes: BTreeMap::new(),
        };
        let actions = reconcile(&observed);
        let printed = actions.iter().map(|a| a.to_string().split(' ').next().unwrap().to_owned()).collect();
        for action in actions {
            match action {
                Action::Create { body, .. } => {
                    self.serial += 1;
                    let mut slice: EndpointSlice = serde_json::from_value(body).unwrap();
                    let name = format!("web-{}", self.serial);
                    slice.metadata.name = Some(name.clone());
                    self.slices.insert(name, Arc::new(slice));
                }
                Action::Update { target, body, .. } => {
                    self.slices.insert(target.name, Arc::new(serde_json::from_value(body).unwrap()));
                }
                Action::Delete { target, .. } => {
                    self.slices.remove(&target.name);
                }
                other => panic!("{other}"),
            }
        }
        printed
    }

    fn sizes(&self) -> Vec<usize> {
        self.slices.values().map(|slice| slice.endpoints.len()).collect()
    }
}

fn slices() -> Slices {
    Slices { slices: BTreeMap::new(), serial: 0 }
}

#[test]
fn slices_hold_a_hundred_and_change_as_little_as_possible() {
    let (service, mut world) = (service(json!({})), slices());
    let mut pods: Vec<_> = (0..250).map(|index| pod(index, true, false, 8080)).collect();
    assert_eq!(world.run(&service, &pods), ["create", "create", "create"]);
    assert_eq!(world.sizes(), [100, 100, 50]);
    assert!(world.run(&service, &pods).is_empty(), "nothing changed, nothing is written");
    pods.remove(3);
    assert_eq!(world.run(&service, &pods), ["update"]);
    pods.push(pod(300, true, false, 8080));
    assert_eq!(world.run(&service, &pods), ["update"], "the gap is filled");
    assert_eq!(world.sizes(), [100, 100, 50]);
    world.run(&service, &[]);
    assert_eq!(world.sizes(), [0], "one empty slice says that there is none");
    world.run(&service, &[]);
    assert_eq!(world.run(&service, &pods[..1]), ["update"], "the placeholder is filled");
}

#[test]
fn conditions_tell_ready_serving_and_terminating_apart() {
    let pods = [pod(0, true, false, 80), pod(1, false, false, 80), pod(2, true, true, 80)];
    let conditions = |service: &Arc<Service>| {
        let mut world = slices();
        world.run(service, &pods);
        let slice = world.slices.values().next().unwrap().clone();
        let read = |endpoint: &k8s_openapi::api::discovery::v1::Endpoint| {
            let c = endpoint.conditions.clone().unwrap();
            (c.ready.unwrap(), c.serving.unwrap(), c.terminating.unwrap())
        };
        slice.endpoints.iter().map(read).collect::<Vec<_>>()
    };
    let (t, f) = (true, false);
    assert_eq!(conditions(&service(json!({}))), [(t, t, f), (f, f, f), (f, t, t)]);
    let published = service(json!({ "publishNotReadyAddresses": true }));
    assert_eq!(conditions(&published), [(t, t, f), (t, f, f), (t, t, t)]);
}

#[test]
fn pods_that_name_the_port_differently_get_slices_of_their_own() {
    let mut world = slices();
    world.run(&service(json!({})), &[pod(0, true, false, 80), pod(1, true, false, 81)]);
    let ports: Vec<_> = world.slices.values().map(|s| s.ports.clone().unwrap()[0].port.unwrap()).collect();
    assert_eq!(ports, [80, 81]);
}

#[test]
fn services_without_a_selector_are_somebody_elses() {
    let mut world = slices();
    let pods = [pod(0, true, false, 80)];
    assert!(world.run(&service(json!({ "selector": null })), &pods).is_empty());
    assert!(world.run(&service(json!({ "type": "ExternalName" })), &pods).is_empty());
}

#[test]
fn endpoints_split_ready_from_not_ready_and_leave_out_terminating() {
    let pods = [pod(0, true, false, 80), pod(1, false, false, 80), pod(2, true, true, 80)];
    let observed = LegacyObserved { service: service(json!({})), pods: pods.to_vec(), endpoints: None };
    let actions = reconcile_legacy(&observed);
    let [Action::Create { body, .. }] = &actions[..] else { panic!("{actions:?}") };
    let subset = &body["subsets"][0];
    assert_eq!(subset["addresses"].as_array().unwrap().len(), 1);
    assert_eq!(subset["notReadyAddresses"][0]["ip"], "10.0.0.2");
    assert_eq!(subset["ports"], json!([{ "name": "http", "port": 80, "protocol": "TCP" }]));
    let written = Arc::new(serde_json::from_value(body.clone()).unwrap());
    let again = LegacyObserved { endpoints: Some(written), ..observed };
    assert!(reconcile_legacy(&again).is_empty());
}

#[test]
fn a_slice_is_reused_unless_it_belongs_to_an_earlier_service() {
    for (uid, port, expected) in [("s", 80, ""), ("s", 81, "update"), ("new", 80, "create delete")] {
        let mut service = service(json!({}));
        let mut world = slices();
        world.run(&service, &[pod(0, true, false, 80)]);

        Arc::make_mut(&mut service).metadata.uid = Some(uid.to_owned());
        assert_eq!(world.run(&service, &[pod(0, true, false, port)]).join(" "), expected);
    }
}

#[test]
fn a_service_that_a_finalizer_holds_follows_its_pods_without_new_slices() {
    let mut service = service(json!({}));
    let mut world = slices();
    world.run(&service, &[pod(0, true, false, 80)]);
    Arc::make_mut(&mut service).metadata.deletion_timestamp = Some(meta::wire_time(jiff::Timestamp::UNIX_EPOCH));

    let pods = vec![pod(0, false, false, 80)];
    assert_eq!(world.run(&service, &pods), ["update"]);
    assert!(slices().run(&service, &pods).is_empty());
    assert_eq!(reconcile_legacy(&LegacyObserved { service, pods, endpoints: Some(Arc::default()) }).len(), 1);
}

#[test]
fn endpoints_leave_out_a_pod_without_the_named_port() {
    let service = service(json!({ "ports": [{ "port": 80, "targetPort": "other" }] }));
    let actions = reconcile_legacy(&LegacyObserved { service, pods: vec![pod(0, true, false, 80)], endpoints: None });
    assert!(crate::testing::written(&actions)["subsets"].is_null());
}

#[test]
fn endpoints_of_a_service_without_ip_families_are_of_its_cluster_ips_family() {
    let status = json!({ "podIPs": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }] });
    let body = json!({ "metadata": { "name": "p", "labels": { "app": "web" } }, "status": status });

    for (cluster_ip, expected) in [("10.96.0.5", "10.0.0.1"), ("fd01::5", "fd00::1")] {
        let service = service(json!({ "clusterIP": cluster_ip, "ports": [{ "port": 80 }] }));
        let pods = vec![crate::testing::parse(body.clone())];
        let actions = reconcile_legacy(&LegacyObserved { service, pods, endpoints: None });
        assert_eq!(crate::testing::written(&actions)["subsets"][0]["notReadyAddresses"][0]["ip"], expected);
    }
}

#[test]
fn an_orphaned_placeholder_stays_until_there_are_endpoints() {
    let service = service(json!({}));
    for (pods, expected) in [(Vec::new(), ""), (vec![pod(0, true, false, 80)], "create delete")] {
        let mut world = slices();
        world.run(&service, &[]);
        Arc::make_mut(world.slices.get_mut("web-1").unwrap()).metadata.owner_references = None;

        assert_eq!(world.run(&service, &pods).join(" "), expected);
    }
}

#[test]
fn a_write_carries_the_time_of_the_change_behind_it() {
    let time = |second: i64| meta::wire_time(jiff::Timestamp::from_second(second).unwrap());
    let since = |index, ready, second| {
        let mut pod = pod(index, ready, false, 80);
        Arc::make_mut(&mut pod).status.conditions[0].last_transition_time = Some(time(second).0);
        pod
    };
    let mut service = service(json!({}));
    Arc::make_mut(&mut service).metadata.creation_timestamp = Some(time(2));

    let mut slices = Slices { slices: BTreeMap::new(), serial: 0 };
    let mut endpoints = None;
    for (pods, wanted) in [
        (vec![since(0, true, 1), since(1, false, 1)], Some("1970-01-01T00:00:02Z")),
        (vec![since(0, true, 1), since(1, true, 5), since(2, true, 6)], Some("1970-01-01T00:00:05Z")),
        (vec![since(0, true, 1)], None),
    ] {
        slices.run(&service, &pods);
        assert_eq!(meta::annotation(&*slices.slices["web-1"], trigger_time::ANNOTATION), wanted);
        assert!(slices.run(&service, &pods).is_empty());

        let actions = reconcile_legacy(&LegacyObserved { service: service.clone(), pods, endpoints });
        let [Action::Create { body, .. } | Action::Update { body, .. }] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!(body["metadata"]["annotations"][trigger_time::ANNOTATION].as_str(), wanted);
        endpoints = Some(Arc::new(serde_json::from_value(body.clone()).unwrap()));
    }
}
