use serde_json::{Value, json};

use super::*;
use crate::decide::Decision;
use crate::tests::{cluster, cpu, node, pod, put_with, schedule, three};

fn config(mut fields: Value) -> Result<Config, String> {
    (fields["apiVersion"], fields["kind"]) = (json!(API_VERSION), json!(KIND));
    Config::from_value(&fields).map_err(|error| error.to_string())
}

fn profile(entry: Value) -> Profile {
    config(json!({"profiles": [entry]})).unwrap().profiles.remove(0)
}

fn with_args(plugin: &str, args: Value) -> Value {
    json!({"pluginConfig": [{"name": plugin, "args": args}]})
}

#[test]
fn an_empty_configuration_is_the_default() {
    assert_eq!(config(json!({})).unwrap(), Config::with_default_profile("default-scheduler"));
}

#[test]
fn keys_without_a_value_and_spelled_out_defaults_are_taken() {
    let fields = json!({
        "profiles": [{"plugins": {"score": {"enabled": null}}}],
        "leaderElection": {"resourceNamespace": "kube-system", "leaseDuration": "15s"},
        "clientConnection": {"qps": 100},
        "extenders": null,
    });
    assert_eq!(
        config(fields).unwrap(),
        Config { qps: Some(100.0), ..Config::with_default_profile("default-scheduler") }
    );
}

#[test]
fn what_cannot_be_honoured_is_rejected_by_name() {
    let of_profile = |entry: Value| json!({"profiles": [entry]});
    let plugins =
        |point: &str, list: &str, name: &str| of_profile(json!({"plugins": {point: {list: [{"name": name}]}}}));
    for (fields, expected) in [
        (json!({"extenders": [{"urlPrefix": "x"}]}), "extenders: scheduler extenders are not supported"),
        (json!({"parallelism": 8}), "parallelism: only the default, 16"),
        (json!({"percentageOfNodesToScore": 101}), "percentageOfNodesToScore: must be between"),
        (json!({"podInitialBackoffSeconds": 20}), "podMaxBackoffSeconds: must be at least"),
        (json!({"profiles": [{"schedulerName": "a"}, {"schedulerName": "a"}]}), "profiles[1].schedulerName: another"),
        (json!({"profiles": [{"schedulerName": "a"}, {}]}), "profiles[1].schedulerName: is required"),
        (plugins("score", "enabled", "Coscheduling"), "profiles[0].plugins.score: plugin \"Coscheduling\""),
        (plugins("multiPoint", "disabled", "VolumeBinding"), "plugin VolumeBinding cannot be disabled"),
        (plugins("preScore", "disabled", "*"), "cannot be disabled at this extension point alone"),
        (plugins("bind", "disabled", "*"), "`bind`"),
        (of_profile(with_args("NodePorts", json!({}))), "arguments for plugin \"NodePorts\""),
        (of_profile(with_args("NodeAffinity", json!({"addedAffinity": {"required": {}}}))), "has an unknown field"),
        (of_profile(with_args("DefaultPreemption", json!({"minCandidateNodesPercentage": 101}))), "at most 100"),
        (of_profile(with_args("NodeResourcesFit", json!({"scoringStrategy": {"type": "Random"}}))), "`Random`"),
    ] {
        let error = config(fields).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// On how many of three nodes three equal pods land.
fn nodes_used(profile: &Profile) -> usize {
    let mut snapshot = three();
    let used = ["a", "b", "c"].map(|name| put_with(profile, &mut snapshot, pod(name, cpu("100m"))));
    std::collections::BTreeSet::from(used).len()
}

#[test]
fn bin_packing_fills_one_node_first() {
    let packing = |strategy: Value| {
        let mut entry = with_args("NodeResourcesFit", json!({"scoringStrategy": strategy}));
        entry["plugins"] = json!({"score": {"enabled": [{"name": "NodeResourcesFit", "weight": 5}]}});
        nodes_used(&profile(entry))
    };
    assert_eq!(packing(json!({"type": "LeastAllocated"})), 3);
    assert_eq!(packing(json!({"type": "MostAllocated", "resources": [{"name": "cpu", "weight": 3}]})), 1);
    let shape = json!({"shape": [{"utilization": 0, "score": 0}, {"utilization": 50, "score": 10}]});
    assert_eq!(packing(json!({"type": "RequestedToCapacityRatio", "requestedToCapacityRatio": shape})), 1);
}

#[test]
fn weights_decide_between_plugins_and_disabled_plugins_do_not_run() {
    let tainted = |effect: &str| node("n1", "a", json!({"spec": {"taints": [{"key": "k", "effect": effect}]}}));
    let term = json!({"weight": 1, "preference": {"matchExpressions": [
        {"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]},
    ]}});
    let prefers =
        json!({"spec": {"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}}}});
    let place = |effect: &str, plugins: Value| {
        let mut snapshot = cluster(&[tainted(effect), node("n2", "a", json!({}))]);
        put_with(&profile(json!({"plugins": plugins})), &mut snapshot, pod("p", prefers.clone()))
    };
    assert_eq!(place("PreferNoSchedule", json!({})), "n2");
    assert_eq!(
        place("PreferNoSchedule", json!({"multiPoint": {"enabled": [{"name": "NodeAffinity", "weight": 4}]}})),
        "n1"
    );
    assert_eq!(place("NoSchedule", json!({"filter": {"disabled": [{"name": "TaintToleration"}]}})), "n1");
    assert!(!profile(json!({"plugins": {"postFilter": {"disabled": [{"name": "*"}]}}})).preempts);
}

#[test]
fn default_constraints_apply_to_the_pods_of_a_controller() {
    let constraint = json!({"maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule"});
    let profile =
        profile(with_args("PodTopologySpread", json!({"defaultingType": "List", "defaultConstraints": [constraint]})));
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "r", "controller": true});
    let owned = pod("p", json!({"metadata": {"ownerReferences": [owner]}}));
    assert!(put_with(&profile, &mut three(), owned.clone()).contains("missing required label"));
    assert!(put_with(&profile, &mut three(), pod("alone", json!({}))).starts_with('n'));
    assert!(matches!(schedule(&three(), &owned), Decision::Bind { .. }));
}

#[test]
fn a_large_cluster_is_sampled_and_its_only_feasible_node_is_still_found() {
    assert_eq!([50, 1000, 5000].map(|nodes| Profile::default().feasible_nodes_max(nodes)), [100, 420, 500]);
    assert_eq!(profile(json!({"percentageOfNodesToScore": 100})).feasible_nodes_max(5000), 5000);
    let nodes: Vec<_> = (0..300).map(|index| node(&format!("n{index}"), "a", json!({}))).collect();
    let picky = pod("p", json!({"spec": {"nodeSelector": {"kubernetes.io/hostname": "n217"}}}));
    assert_eq!(put_with(&Profile::default(), &mut cluster(&nodes), picky), "n217");
}

#[test]
fn the_timeouts_of_device_allocation_are_read_and_checked() {
    let timeouts = |args: Value| {
        let config = config(json!({"profiles": [with_args("DynamicResources", args)]}))?;
        Ok::<_, String>((config.profiles[0].filter_timeout(), config.profiles[0].binding_timeout()))
    };
    let seconds = Duration::from_secs;

    assert_eq!(timeouts(json!({})), Ok((Some(seconds(10)), seconds(600))));
    assert_eq!(timeouts(json!({"filterTimeout": "0s", "bindingTimeout": "1m"})), Ok((None, seconds(60))));
    for (args, expected) in [
        (json!({"filterTimeout": "-1s"}), "args.filterTimeout: must not be negative"),
        (json!({"filterTimeout": "soon"}), "args.filterTimeout: time: invalid duration"),
        (json!({"bindingTimeout": "500ms"}), "args.bindingTimeout: must be at least 1 second"),
    ] {
        let error = timeouts(args).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn the_shape_and_the_timeout_of_volume_binding_are_read_and_checked() {
    let shape = json!([{"utilization": 0, "score": 0}, {"utilization": 100, "score": 10}]);
    let packing = profile(with_args("VolumeBinding", json!({"bindTimeoutSeconds": 30, "shape": shape})));
    assert_eq!(packing.storage_shape, [(0, 0), (100, 100)]);
    assert_eq!(packing.volume_timeout(), Duration::from_secs(30));

    let too_high = with_args("VolumeBinding", json!({"shape": [{"utilization": 0, "score": 11}]}));
    let error = config(json!({"profiles": [too_high]})).unwrap_err();
    assert!(error.contains("scores from 0 to 10"), "{error}");
}

#[test]
fn a_profiles_added_affinity_filters_and_scores_for_all_its_pods() {
    let term = |operator: &str, name: &str| {
        let requirement = json!({"key": "kubernetes.io/hostname", "operator": operator, "values": [name]});
        json!({"matchExpressions": [requirement]})
    };
    let outcome = |affinity: Value| {
        let config = config(json!({"profiles": [with_args("NodeAffinity", json!({"addedAffinity": affinity}))]}));
        config.map_or_else(|error| error, |config| put_with(&config.profiles[0], &mut three(), pod("p", json!({}))))
    };
    let requiring =
        |term: Value| outcome(json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}));

    for name in ["n1", "n2", "n3"] {
        assert_eq!(requiring(term("In", name)), name);
        let preferred = json!([{"weight": 1, "preference": term("In", name)}]);
        assert_eq!(outcome(json!({"preferredDuringSchedulingIgnoredDuringExecution": preferred})), name);
    }
    assert!(requiring(term("In", "n4")).contains("3 node(s) didn't match scheduler-enforced node affinity"));
    assert!(requiring(term("Is", "n1")).contains("is unknown, or has wrong values"));
}
