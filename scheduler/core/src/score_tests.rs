use serde_json::{Value, json};

use crate::profile::{BALANCED_ALLOCATION, IMAGE_LOCALITY, RESOURCES_FIT, Strategy};
use crate::tests::{cluster, cpu, node, pod, put_with, three};
use crate::{PodInfo, Profile};

const HOST: &str = "kubernetes.io/hostname";

#[test]
fn resources_score_to_the_point_as_upstream() {
    let falling = || Strategy::Ratio(vec![(0, 100), (100, 0)]);
    let pod_level = json!({"spec": {"resources": {"requests": {"cpu": "1", "memory": "2Gi"}}}});
    for (plugin, strategy, fields, expected) in [
        (RESOURCES_FIT, Strategy::LeastAllocated, cpu("110m"), 94),
        (RESOURCES_FIT, Strategy::LeastAllocated, cpu("0"), 97),
        (RESOURCES_FIT, Strategy::LeastAllocated, pod_level, 50),
        (RESOURCES_FIT, falling(), cpu("100m"), 96),
        (RESOURCES_FIT, falling(), cpu("2"), 96),
        (BALANCED_ALLOCATION, Strategy::LeastAllocated, cpu("100m"), 73),
        (BALANCED_ALLOCATION, Strategy::LeastAllocated, json!({}), 0),
    ] {
        let snapshot = three();
        let nodes: Vec<_> = snapshot.nodes().collect();
        let profile = Profile { weights: [(plugin, 1)].into(), strategy, ..Profile::default() };
        let scores = crate::score::scores(&profile, &snapshot, &PodInfo::of(&pod("p", fields.clone())), &nodes);
        assert_eq!(scores[0], expected, "{plugin} {fields}");
    }
}

#[test]
fn spreading_weighs_by_the_feasible_domains_and_is_the_default_only_for_replicas() {
    let soft = |selector: Value| {
        json!({"spec": {"topologySpreadConstraints": [
            {"maxSkew": 1, "topologyKey": HOST, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector},
        ]}})
    };
    let owned = |version: &str, kind: &str| {
        let owner = json!({"apiVersion": version, "kind": kind, "controller": true});
        json!({"metadata": {"ownerReferences": [owner]}})
    };
    let mut snapshot = three();
    snapshot.update_pod(&pod("placed", json!({"spec": {"nodeName": "n1"}})));
    let feasible: Vec<_> = snapshot.nodes().take(2).collect();

    for (fields, expected) in [
        (soft(json!({"matchLabels": {"app": "a"}})), Some(1)),
        (soft(json!({})), Some(0)),
        (owned("apps/v1", "ReplicaSet"), Some(8)),
        (owned("batch/v1", "Job"), None),
    ] {
        let pod = PodInfo::of(&pod("p", fields.clone()));
        let costs = crate::spread::soft_costs(&Profile::default(), &snapshot, &pod, &feasible);
        assert_eq!(costs.and_then(|costs| costs[0]), expected, "{fields}");
    }
}

#[test]
fn a_relabelled_pod_keeps_its_anti_affinity() {
    let term = json!({"topologyKey": HOST, "labelSelector": {"matchLabels": {"app": "a"}}, "matchLabelKeys": ["app"]});
    let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let fields = json!({"metadata": {"labels": {"app": "b"}}, "spec": {"nodeName": "n", "affinity": affinity}});
    let mut snapshot = cluster(&[node("n", "a", json!({}))]);
    snapshot.update_pod(&pod("relabelled", fields));
    assert!(put_with(&Profile::default(), &mut snapshot, pod("p", json!({}))).contains("anti-affinity"));
}

#[test]
fn huge_pages_count_at_the_pod_level() {
    let pod = pod("p", json!({"spec": {"resources": {"requests": {"hugepages-2Mi": "2Mi"}}}}));
    assert!(put_with(&Profile::default(), &mut three(), pod).contains("Insufficient hugepages-2Mi"));
}

#[test]
fn an_image_volume_scores_as_a_containers_image() {
    let images = json!({"status": {"images": [{"names": ["big:latest"], "sizeBytes": 1_048_576_000}]}});
    let snapshot = cluster(&[node("n", "a", images)]);
    let nodes: Vec<_> = snapshot.nodes().collect();
    let profile = Profile { weights: [(IMAGE_LOCALITY, 1)].into(), ..Profile::default() };

    for spec in [
        json!({"containers": [{"name": "c", "image": "absent"}, {"name": "d", "image": "big"}]}),
        json!({"containers": [{"name": "c", "image": "absent"}], "volumes": [{"image": {"reference": "big"}}]}),
    ] {
        let pod = PodInfo::of(&pod("p", json!({"spec": spec})));
        assert_eq!(crate::score::scores(&profile, &snapshot, &pod, &nodes), [49], "{spec}");
    }
}
