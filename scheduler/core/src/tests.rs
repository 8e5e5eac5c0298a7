use crate::decide::{Decision, Unfit};
use crate::{Preemption, Profile, Snapshot, VolumeStep};
use k8s_openapi::api::core::v1::{Node, Service};
use proptest::prelude::*;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use xebec_cached_pod::CachedPod;

pub(crate) fn schedule(snapshot: &Snapshot, pod: &CachedPod) -> Decision {
    Profile::default().decide(snapshot, &snapshot.pending(pod))
}

fn preempt(snapshot: &Snapshot, pod: &CachedPod, unfit: &Unfit) -> Option<Preemption> {
    Profile::default().run_post_filter(snapshot, &snapshot.pending(pod), unfit).preemption
}

pub(crate) fn node(name: &str, zone: &str, extra: Value) -> Node {
    let mut node = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}},
        "spec": {},
        "status": {"allocatable": {"cpu": "2", "memory": "4Gi", "pods": "10"}},
    });
    merge(&mut node, extra);
    serde_json::from_value(node).unwrap()
}

pub(crate) fn pod(name: &str, extra: Value) -> CachedPod {
    serde_json::from_value(pod_json(name, extra)).unwrap()
}

pub(crate) fn pod_json(name: &str, extra: Value) -> Value {
    let mut pod = json!({
        "metadata": {"namespace": "default", "name": name, "uid": name, "labels": {"app": "a"}},
        "spec": {"containers": [{"name": "c"}]},
    });
    merge(&mut pod, extra);
    pod
}

fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            from.into_iter().for_each(|(key, value)| merge(into.entry(key).or_insert(Value::Null), value));
        }
        (into, from) => *into = from,
    }
}

pub(crate) fn cpu(amount: &str) -> Value {
    json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": amount}}}]}})
}

pub(crate) fn cluster(nodes: &[Node]) -> Snapshot {
    let mut snapshot = Snapshot::new();
    nodes.iter().for_each(|node| snapshot.set_node(node));
    snapshot
}

pub(crate) fn three() -> Snapshot {
    cluster(&[node("n1", "a", json!({})), node("n2", "a", json!({})), node("n3", "b", json!({}))])
}

/// Schedules and places; the node's name, or the message.
fn put(snapshot: &mut Snapshot, pod: CachedPod) -> String {
    put_with(&Profile::default(), snapshot, pod)
}

pub(crate) fn put_with(profile: &Profile, snapshot: &mut Snapshot, mut pod: CachedPod) -> String {
    match profile.decide(snapshot, &profile.pending(snapshot, &pod)) {
        Decision::Bind { node } => {
            pod.node_name = node.clone();
            snapshot.update_pod(&pod);
            node
        }
        Decision::Unfit(unfit) => unfit.to_string(),
    }
}

#[test]
fn messages_read_as_upstreams() {
    assert_eq!(put(&mut Snapshot::new(), pod("p", json!({}))), "no nodes available to schedule pods");
    let tainted = json!({"spec": {"taints": [{"key": "k", "value": "v", "effect": "NoSchedule"}]}});
    let mut snapshot = cluster(&[node("n1", "a", tainted), node("n2", "a", json!({})), node("n3", "b", json!({}))]);
    assert_eq!(
        put(&mut snapshot, pod("p", cpu("3"))),
        "0/3 nodes are available: 1 node(s) had untolerated taint(s), 2 Insufficient cpu."
    );
    let picky = json!({"spec": {"nodeSelector": {"disk": "ssd"}}});
    let picky = pod("p", picky);
    let Decision::Unfit(unfit) = schedule(&snapshot, &picky) else { panic!() };
    assert_eq!(
        Profile::default().run_post_filter(&snapshot, &snapshot.pending(&picky), &unfit).message,
        "0/3 nodes are available: 1 node(s) had untolerated taint(s), \
         2 node(s) didn't match Pod's node affinity/selector. \
         no new claims to deallocate, preemption: 0/3 nodes are available: 3 Preemption is not helpful for scheduling."
    );
}

#[test]
fn taints_cordons_names_and_ports_are_respected() {
    let tolerant = json!({"spec": {"tolerations": [{"key": "k", "operator": "Exists"}]}});
    let tainted = json!({"spec": {"taints": [{"key": "k", "effect": "NoExecute"}]}});
    let mut snapshot = cluster(&[node("n1", "a", tainted)]);
    assert_eq!(put(&mut snapshot, pod("p", tolerant)), "n1");
    let mut snapshot = cluster(&[node("n1", "a", json!({"spec": {"unschedulable": true}}))]);
    assert!(put(&mut snapshot, pod("p", json!({}))).contains("1 node(s) were unschedulable."));
    let mut snapshot = cluster(&[node("n1", "a", json!({}))]);
    let port = || json!({"spec": {"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]}});
    assert_eq!(put(&mut snapshot, pod("p", port())), "n1");
    assert!(put(&mut snapshot, pod("q", port())).contains("didn't have free ports"));
    snapshot.remove_pod("p");
    assert_eq!(put(&mut snapshot, pod("q", port())), "n1");
}

#[test]
fn pods_of_a_service_spread_over_hosts() {
    let mut snapshot = three();
    let service: Service = serde_json::from_value(
        json!({"metadata": {"namespace": "default", "name": "s"}, "spec": {"selector": {"app": "a"}}}),
    )
    .unwrap();
    snapshot.set_service(&service);
    let mut counts: BTreeMap<String, u32> = BTreeMap::new();
    for index in 0..6 {
        *counts.entry(put(&mut snapshot, pod(&format!("p{index}"), json!({})))).or_default() += 1;
    }
    assert_eq!(counts.values().copied().collect::<Vec<_>>(), [2, 2, 2], "{counts:?}");
}

#[test]
fn hard_spread_constraints_hold() {
    let constraint = || {
        json!({"spec": {"topologySpreadConstraints": [{
            "maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "a"}},
        }]}})
    };
    let mut snapshot = three();
    let mut zones: BTreeMap<bool, i32> = BTreeMap::new();
    for index in 0..8 {
        let placed = put(&mut snapshot, pod(&format!("p{index}"), constraint()));
        *zones.entry(placed == "n3").or_default() += 1;
        let (a, b) = (zones.get(&false).copied().unwrap_or(0), zones.get(&true).copied().unwrap_or(0));
        assert!((a - b).abs() <= 1, "{zones:?}");
    }
}

#[test]
fn affinity_gathers_and_anti_affinity_separates_in_both_directions() {
    let near = || {
        json!({"spec": {"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "a"}}},
        ]}}}})
    };
    let apart = || {
        json!({"spec": {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "a"}}},
        ]}}}})
    };
    let mut snapshot = three();
    let first = put(&mut snapshot, pod("p1", near()));
    assert!(first.starts_with('n'), "the first of its kind may go anywhere: {first}");
    assert_eq!(put(&mut snapshot, pod("p2", near())), first);

    let mut snapshot = three();
    let mut places: Vec<_> = (0..3).map(|index| put(&mut snapshot, pod(&format!("p{index}"), apart()))).collect();
    places.sort();
    assert_eq!(places, ["n1", "n2", "n3"]);
    assert!(put(&mut snapshot, pod("p3", apart())).contains("3 node(s) didn't match pod anti-affinity rules."));
    let refused = put(&mut snapshot, pod("p4", json!({})));
    assert!(refused.contains("3 node(s) didn't satisfy existing pods anti-affinity rules."), "{refused}");
}

#[test]
fn preemption_takes_the_least_important_and_no_more_than_needed() {
    let mut snapshot = cluster(&[node("n1", "a", json!({}))]);
    let mut with_priority = |name: &str, amount: &str, priority: i32| {
        let mut pod = pod(name, cpu(amount));
        Arc::make_mut(&mut pod.spec).priority = Some(priority);
        assert_eq!(put(&mut snapshot, pod), "n1");
    };
    with_priority("low", "500m", 1);
    with_priority("middle", "1", 5);
    with_priority("high", "500m", 9);
    let mut important = pod("vip", cpu("400m"));
    Arc::make_mut(&mut important.spec).priority = Some(7);
    let Decision::Unfit(unfit) = schedule(&snapshot, &important) else { panic!() };
    let preemption = preempt(&snapshot, &important, &unfit).unwrap();
    let victims: Vec<_> = preemption.victims.iter().map(|victim| victim.name.as_str()).collect();
    assert_eq!((preemption.node.as_str(), victims), ("n1", vec!["low"]));
    Arc::make_mut(&mut important.spec).priority = Some(0);
    assert!(preempt(&snapshot, &important, &unfit).is_none());
}

#[test]
fn preemption_breaks_a_disruption_budget_only_where_nothing_else_helps() {
    let mut snapshot = cluster(&[node("n1", "a", json!({})), node("n2", "a", json!({}))]);
    for (name, node, app) in [("kept", "n1", "a"), ("free", "n2", "b")] {
        let mut pod = pod(name, cpu("2"));
        pod.metadata.labels = Some(BTreeMap::from([("app".to_owned(), app.to_owned())]));
        pod.node_name = node.to_owned();
        snapshot.update_pod(&pod);
    }
    let budget = |name: &str, app: &str| {
        let budget = json!({
            "metadata": {"namespace": "default", "name": name},
            "spec": {"selector": {"matchLabels": {"app": app}}},
            "status": {"disruptionsAllowed": 0, "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1},
        });
        serde_json::from_value(budget).unwrap()
    };

    let mut important = pod("vip", cpu("1"));
    Arc::make_mut(&mut important.spec).priority = Some(7);
    let Decision::Unfit(unfit) = schedule(&snapshot, &important) else { panic!() };
    let chosen = |snapshot: &Snapshot| {
        let preemption = preempt(snapshot, &important, &unfit).unwrap();
        (preemption.node, preemption.broken)
    };

    snapshot.set_budget(&budget("a", "a"));
    assert_eq!(chosen(&snapshot), ("n2".to_owned(), 0));

    snapshot.set_budget(&budget("b", "b"));
    assert_eq!(chosen(&snapshot).1, 1);

    snapshot.remove_budget("default", "a");
    assert_eq!(chosen(&snapshot), ("n1".to_owned(), 0));
}

fn ranked(name: &str, amount: &str, priority: i32) -> CachedPod {
    let mut pod = pod(name, cpu(amount));
    Arc::make_mut(&mut pod.spec).priority = Some(priority);
    pod
}

#[test]
fn a_nominated_pod_keeps_its_room_against_all_but_higher_priorities() {
    let mut snapshot = cluster(&[node("n1", "a", json!({}))]);
    snapshot.set_nomination(&ranked("nominee", "1500m", 5), "n1");
    let tried = |pod: CachedPod| put(&mut snapshot.clone(), pod);
    assert!(tried(ranked("equal", "1", 5)).contains("Insufficient cpu"));
    assert_eq!([tried(ranked("small", "500m", 0)), tried(ranked("higher", "1", 6))], ["n1", "n1"]);
    assert_eq!(put(&mut snapshot, ranked("nominee", "1500m", 5)), "n1");
    assert_eq!(put(&mut snapshot, ranked("small", "500m", 0)), "n1", "a placed pod is not counted twice");
}

#[test]
fn preemption_prefers_fewer_victims_at_negative_priorities_too() {
    let mut snapshot = cluster(&[node("n1", "a", json!({})), node("n2", "a", json!({}))]);
    for (name, amount, node) in [("a", "1", "n1"), ("b", "1", "n1"), ("c", "2", "n2")] {
        snapshot.place(Arc::new(crate::PodInfo::of(&ranked(name, amount, -10))), node);
    }
    let Decision::Unfit(unfit) = schedule(&snapshot, &ranked("vip", "2", 0)) else { panic!() };
    assert_eq!(preempt(&snapshot, &ranked("vip", "2", 0), &unfit).unwrap().node, "n2");
}

#[test]
fn an_image_counts_by_how_many_nodes_have_it() {
    let image = json!({"status": {"images": [{"names": ["big:latest"], "sizeBytes": 1_048_576_000}]}});
    let score = |others: Value| {
        let snapshot = cluster(&[node("n1", "a", image.clone()), node("n2", "a", others)]);
        let pod = crate::PodInfo::of(&pod("p", json!({"spec": {"containers": [{"name": "c", "image": "big"}]}})));
        let profile = Profile { weights: [("ImageLocality", 1)].into(), ..Profile::default() };
        crate::score::scores(&profile, &snapshot, &pod, &snapshot.nodes().collect::<Vec<_>>())
    };
    assert_eq!([score(json!({})), score(image.clone())], [[48, 0], [100, 100]]);
}

#[test]
fn one_pod_must_match_all_affinity_terms() {
    let term =
        |key: &str| json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {key: "y"}}});
    let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term("db"), term("cache")]});
    let near = || pod("near", json!({"spec": {"affinity": {"podAffinity": terms}}}));
    let mut snapshot = cluster(&[node("n1", "a", json!({}))]);
    for key in ["db", "cache"] {
        put(&mut snapshot, pod(key, json!({"metadata": {"labels": {key: "y"}}})));
    }
    assert!(put(&mut snapshot, near()).contains("didn't match pod affinity rules"));
    put(&mut snapshot, pod("both", json!({"metadata": {"labels": {"db": "y", "cache": "y"}}})));
    assert_eq!(put(&mut snapshot, near()), "n1");
}

/// Adds a claim that is bound to a CSI volume, and returns the part of a pod that mounts it.
fn csi_claim(snapshot: &mut Snapshot, name: &str, mode: &str) -> Value {
    let claim = json!({"metadata": {"namespace": "default", "name": name}, "spec": {"volumeName": name, "accessModes": [mode]}});
    let volume = json!({"metadata": {"name": name}, "spec": {
        "claimRef": {"namespace": "default", "name": name}, "csi": {"driver": "disk", "volumeHandle": name},
    }});
    snapshot.set_claim("default", name, Some(Arc::new(serde_json::from_value(claim).unwrap())));
    snapshot.set_volume(name, Some(Arc::new(serde_json::from_value(volume).unwrap())));
    json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]}})
}

#[test]
fn a_read_write_once_pod_claim_goes_to_one_pod() {
    let mut snapshot = three();
    let mounts = csi_claim(&mut snapshot, "data", "ReadWriteOncePod");
    assert!(put(&mut snapshot, pod("p", mounts.clone())).starts_with('n'));
    assert!(put(&mut snapshot, pod("q", mounts.clone())).contains("already in-use by another pod"));
    snapshot.remove_pod("p");
    assert!(put(&mut snapshot, pod("q", mounts)).starts_with('n'));
}

#[test]
fn a_node_takes_no_more_volumes_than_its_csi_node_allows() {
    let mut snapshot = cluster(&[node("n1", "a", json!({}))]);
    let limits =
        json!({"metadata": {}, "spec": {"drivers": [{"name": "disk", "nodeID": "n1", "allocatable": {"count": 1}}]}});
    snapshot.set_csi_node("n1", Some(Arc::new(serde_json::from_value(limits).unwrap())));
    let [one, two] = ["one", "two"].map(|name| csi_claim(&mut snapshot, name, "ReadWriteOnce"));
    assert_eq!(put(&mut snapshot, pod("p", one.clone())), "n1");
    assert_eq!(put(&mut snapshot, pod("same-volume", one)), "n1");
    assert!(put(&mut snapshot, pod("q", two)).contains("exceed max volume count"));
}

#[test]
fn a_pod_goes_where_its_volumes_are() {
    let mut snapshot = three();
    let class = |mode: &str| {
        let class = json!({
            "metadata": {"name": "local"}, "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": mode,
        });
        Some(Arc::new(serde_json::from_value(class).unwrap()))
    };
    let claim = json!({
        "metadata": {"namespace": "default", "name": "data"},
        "spec": {
            "storageClassName": "local", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
        },
    });
    let volume = json!({
        "metadata": {"name": "disk"},
        "spec": {
            "storageClassName": "local", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
                {"key": "kubernetes.io/hostname", "operator": "In", "values": ["n3"]},
            ]}]}},
        },
    });
    let volumes = json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
    let pod = pod("p", volumes);
    let placed = |snapshot: &Snapshot| put(&mut snapshot.clone(), pod.clone());

    assert!(placed(&snapshot).contains("persistentvolumeclaim \"data\" not found"));
    snapshot.set_claim("default", "data", Some(Arc::new(serde_json::from_value(claim).unwrap())));
    snapshot.set_class("local", class("Immediate"));
    assert!(placed(&snapshot).contains("unbound immediate PersistentVolumeClaims"));

    snapshot.set_class("local", class("WaitForFirstConsumer"));
    assert!(placed(&snapshot).contains("didn't find available persistent volumes to bind"));

    snapshot.set_volume("disk", Some(Arc::new(serde_json::from_value(volume).unwrap())));
    assert_eq!(placed(&snapshot), "n3");
    assert!(matches!(snapshot.volume_plan(&snapshot.pending(&pod), "n3")[..], [VolumeStep::Reserve { .. }]));
}

#[test]
fn a_snapshot_forgets_as_exactly_as_it_remembers() {
    let mut snapshot = three();
    let before = format!("{snapshot:?}");
    let service = json!({"spec": {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "b"}}},
    ]}}}});
    put(&mut snapshot, pod("p", service));
    snapshot.remove_pod("p");
    assert_eq!(format!("{snapshot:?}"), before);
}

proptest! {
    /// Whatever arrives and leaves: no node is ever overcommitted, every rejection names each node once or more, the same
    /// question gets the same answer, and the incremental sums equal those counted again.
    #[test]
    fn never_overcommits_and_reasons_add_up(
        sizes in proptest::collection::vec((0_i64..1500, 0_i64..3000, any::<bool>()), 1..40),
    ) {
        let mut snapshot = three();
        let mut placed: Vec<CachedPod> = Vec::new();

        for (index, (milli, mebibytes, leaves)) in sizes.into_iter().enumerate() {
            let requests = json!({"cpu": format!("{milli}m"), "memory": format!("{mebibytes}Mi")});
            let spec = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]}});
            let mut pod = pod(&format!("p{index}"), spec);
            let decision = schedule(&snapshot, &pod);
            prop_assert_eq!(&decision, &schedule(&snapshot, &pod));
            match decision {
                Decision::Bind { node } => {
                    pod.node_name = node;
                    snapshot.update_pod(&pod);
                    placed.push(pod);
                }
                Decision::Unfit(unfit) => {
                    prop_assert_eq!(unfit.refused.len(), unfit.nodes);
                    prop_assert!(unfit.refused.values().all(|reasons| !reasons.is_empty()));
                }
            }
            if leaves && !placed.is_empty() {
                let gone = placed.swap_remove(index % placed.len());
                snapshot.remove_pod(gone.metadata.uid.as_deref().unwrap());
            }

            let mut rebuilt = three();
            placed.iter().for_each(|pod| rebuilt.update_pod(pod));
            for (node, counted) in snapshot.nodes().zip(rebuilt.nodes()) {
                prop_assert!(node.used.milli_cpu <= node.allocatable.milli_cpu);
                prop_assert!(node.used.memory <= node.allocatable.memory);
                prop_assert!(node.used.pods <= node.allocatable.pods);
                prop_assert_eq!(&node.used, &counted.used);
                prop_assert_eq!(node.scored, counted.scored);
            }
        }
    }
}

/// One node, and the bound claim `p-data` that `owner` controls.
fn cluster_with_claim(owner: &str, mode: &str) -> Snapshot {
    let mut snapshot = cluster(&[node("n", "z", json!({}))]);
    let metadata =
        json!({"namespace": "default", "name": "p-data", "ownerReferences": [{"uid": owner, "controller": true}]});
    let claim = json!({"metadata": metadata, "spec": {"volumeName": "v", "accessModes": [mode]}});
    snapshot.set_claim("default", "p-data", serde_json::from_value(claim).unwrap());
    snapshot.set_volume("v", serde_json::from_value(json!({"spec": {"claimRef": metadata}})).unwrap());
    snapshot
}

#[test]
fn a_reserved_volume_is_chosen_whatever_its_access_modes() {
    let mut snapshot = cluster(&[node("n", "z", json!({}))]);
    let class = json!({"provisioner": "disk", "volumeBindingMode": "WaitForFirstConsumer"});
    snapshot.set_class("late", serde_json::from_value(class).unwrap());
    let metadata = json!({"namespace": "default", "name": "data"});
    let claim = json!({"metadata": metadata, "spec": {"storageClassName": "late", "accessModes": ["ReadWriteMany"]}});
    snapshot.set_claim("default", "data", serde_json::from_value(claim).unwrap());
    let volume = json!({"spec": {"storageClassName": "late", "claimRef": metadata, "accessModes": ["ReadWriteOnce"]}});
    snapshot.set_volume("v", serde_json::from_value(volume).unwrap());

    let pod = pod("p", json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}}));
    assert!(matches!(
        snapshot.volume_plan(&snapshot.pending(&pod), "n")[..],
        [crate::volumes::VolumeStep::Reserve { .. }]
    ));
}

#[test]
fn an_ephemeral_volume_takes_only_its_pods_own_claim() {
    let pod = pod("p", json!({"spec": {"volumes": [{"name": "data", "ephemeral": {}}]}}));
    for (owner, is_placed) in [("p", true), ("other", false)] {
        assert_eq!(
            matches!(schedule(&cluster_with_claim(owner, "ReadWriteOnce"), &pod), Decision::Bind { .. }),
            is_placed
        );
    }
}

#[test]
fn preemption_frees_a_single_pod_claim() {
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "p-data"}}]);
    let mut snapshot = cluster_with_claim("", "ReadWriteOncePod");
    snapshot.update_pod(&pod("low", json!({"spec": {"nodeName": "n", "volumes": volumes}})));
    let high = pod("high", json!({"spec": {"priority": 1, "volumes": volumes}}));

    let Decision::Unfit(unfit) = schedule(&snapshot, &high) else { panic!("the claim is in use") };
    assert_eq!(preempt(&snapshot, &high, &unfit).unwrap().victims[0].name, "low");
}

#[test]
fn a_resizing_pod_occupies_what_it_holds_or_can_get() {
    for (holds, wants, reason, millicores) in
        [("3", "1", "", 3000), ("1", "3", "Deferred", 3000), ("1", "100", "Infeasible", 1000)]
    {
        let mut fields = cpu(wants);
        fields["status"] = json!({"conditions": [{"type": "PodResizePending", "reason": reason}],
            "containerStatuses": [{"name": "c", "resources": {"requests": {"cpu": holds}}}]});
        assert_eq!(crate::resources::held_requests(&pod("p", fields)).milli_cpu, millicores);
    }
}

#[test]
fn a_resize_between_containers_occupies_no_more() {
    let container = |name: &str, cpu: &str| json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
    let containers = |x: &str, y: &str| json!([container("x", x), container("y", y)]);
    let status = json!({"containerStatuses": containers("900m", "100m")});

    let pod = pod("p", json!({"spec": {"containers": containers("100m", "900m")}, "status": status}));

    assert_eq!(crate::resources::held_requests(&pod).milli_cpu, 1000);
}

#[test]
fn a_resized_init_container_occupies_its_allocation_before_it_runs() {
    let init = json!([{"name": "i", "resources": {"requests": {"cpu": "100"}}}]);
    let status = json!({"conditions": [{"type": "PodResizePending", "reason": "Infeasible"}],
        "initContainerStatuses": [{"name": "i", "allocatedResources": {"cpu": "2"}}]});

    let pod = pod("p", json!({"spec": {"initContainers": init}, "status": status}));

    assert_eq!(crate::resources::held_requests(&pod).milli_cpu, 2000);
}

#[test]
fn a_pod_whose_own_resources_are_resized_occupies_what_it_holds_or_can_get() {
    for (actuated, allocated, wants, reason, millicores) in
        [("3", "1", "1", "", 3000), ("1", "1", "3", "Deferred", 3000), ("1", "2", "100", "Infeasible", 2000)]
    {
        let status = json!({"conditions": [{"type": "PodResizePending", "reason": reason}],
            "resources": {"requests": {"cpu": actuated}}, "allocatedResources": {"cpu": allocated}});
        let pod = pod("p", json!({"spec": {"resources": {"requests": {"cpu": wants}}}, "status": status}));
        assert_eq!(crate::resources::held_requests(&pod).milli_cpu, millicores);
    }
}
