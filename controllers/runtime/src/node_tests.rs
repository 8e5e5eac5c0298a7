//! The timing of the node controllers, on a paused clock.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{
    context::Term,
    controllers::nodes::NODE_IPAM,
    engine_tests::{run_dry, start},
    fake::{Fake, REFUSED},
};

fn put_nodes(fake: &Fake, names: &[&str]) {
    let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
    for name in names {
        fake.put("nodes", "", json!({ "metadata": { "name": name }, "status": status }));
    }
}

/// Lets `seconds` pass, during which the `alive` nodes renew their leases.
async fn pass(fake: &Fake, seconds: u64, alive: &[&str]) {
    for _ in 0..seconds {
        for name in alive {
            let renewed = format!("{:.6}", jiff::Timestamp::now());
            fake.put(
                "leases",
                "kube-node-lease",
                json!({ "metadata": { "name": name }, "spec": { "renewTime": renewed } }),
            );
        }
        run_dry().await;
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    run_dry().await;
}

fn tainted(fake: &Fake, effect: &str) -> usize {
    let has_it =
        |node: &Value| node["spec"]["taints"].as_array().into_iter().flatten().any(|taint| taint["effect"] == effect);
    fake.of("nodes").into_iter().filter(has_it).count()
}

#[tokio::test(start_paused = true)]
async fn unreachable_nodes_are_evicted_at_the_rate_until_all_nodes_are_unreachable() {
    let (fake, alive) = (Fake::new(), ["a1", "a2", "a3"]);
    put_nodes(&fake, &[alive, ["d1", "d2", "d3"]].concat());
    let _cluster = start(&fake, &["node-lifecycle-controller"]);
    pass(&fake, 45, &alive).await;
    assert_eq!((tainted(&fake, "NoSchedule"), tainted(&fake, "NoExecute")), (3, 1));
    pass(&fake, 10, &alive).await;
    assert_eq!(tainted(&fake, "NoExecute"), 2);
    pass(&fake, 10, &alive).await;
    assert_eq!(tainted(&fake, "NoExecute"), 3);
    pass(&fake, 55, &[]).await;
    assert_eq!((tainted(&fake, "NoSchedule"), tainted(&fake, "NoExecute")), (6, 0));
}

#[tokio::test(start_paused = true)]
async fn a_dead_nodes_pods_become_unready_past_one_that_is_refused() {
    let fake = Fake::new();
    put_nodes(&fake, &["alive", "dead"]);
    for name in [REFUSED, "b", "c"] {
        let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
        let spec = json!({ "nodeName": "dead", "containers": [] });
        fake.put("pods", "ns", json!({ "metadata": { "name": name }, "spec": spec, "status": status }));
    }

    let _cluster = start(&fake, &["node-lifecycle-controller"]);
    pass(&fake, 50, &["alive"]).await;

    let readiness: Vec<_> =
        fake.of("pods").iter().map(|pod| pod["status"]["conditions"][0]["status"].clone()).collect();
    assert_eq!(readiness, ["True", "False", "False"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_term_gives_every_node_a_whole_grace_period() {
    let fake = Fake::new();
    put_nodes(&fake, &["n"]);
    let cluster = start(&fake, &["node-lifecycle-controller"]);
    pass(&fake, 30, &[]).await;
    *cluster.context.term.lock() = Term::starting_now();
    pass(&fake, 38, &[]).await;
    assert_eq!(tainted(&fake, "NoSchedule"), 0);
    pass(&fake, 6, &[]).await;
    assert_eq!(tainted(&fake, "NoSchedule"), 1);
}

#[tokio::test(start_paused = true)]
async fn pods_outlive_their_node_by_forty_seconds() {
    let fake = Fake::new();
    for node in ["gone", "returns"] {
        fake.put("pods", "a", json!({ "metadata": { "name": node }, "spec": { "nodeName": node, "containers": [] } }));
    }
    let _cluster = start(&fake, &["pod-garbage-collector-controller"]);
    pass(&fake, 38, &[]).await;
    assert_eq!(fake.of("pods").len(), 2);
    put_nodes(&fake, &["returns"]);
    pass(&fake, 5, &[]).await;
    assert_eq!(fake.of("pods").iter().map(|pod| pod["metadata"]["name"].clone()).collect::<Vec<_>>(), ["returns"]);
}

#[tokio::test(start_paused = true)]
async fn a_change_of_taint_does_not_restart_a_toleration() {
    let fake = Fake::new();
    let tolerations = json!([{ "operator": "Exists", "tolerationSeconds": 10 }]);
    let spec = json!({ "nodeName": "n", "containers": [], "tolerations": tolerations });
    fake.put("pods", "a", json!({ "metadata": { "name": "p" }, "spec": spec }));
    let _cluster = start(&fake, &["taint-eviction-controller"]);

    for (key, pods_left) in [("not-ready", 1), ("unreachable", 0)] {
        let spec = json!({ "taints": [{ "key": key, "effect": "NoExecute" }] });
        fake.put("nodes", "", json!({ "metadata": { "name": "n", "uid": "n" }, "spec": spec }));
        pass(&fake, 7, &[]).await;
        assert_eq!(fake.of("pods").len(), pods_left);
    }
}

/// The objects' times are as after a jump of the wall clock, which then all but stands still.
#[tokio::test(start_paused = true)]
async fn grace_periods_and_tolerations_ignore_the_wall_clock() {
    for year in [2000, 3000] {
        let fake = Fake::new();
        let time = format!("{year}-01-01T00:00:00Z");
        let taints = json!([{ "key": "k", "effect": "NoExecute", "timeAdded": time }]);
        let status = json!({ "conditions": [{ "type": "Ready", "status": "True", "lastHeartbeatTime": time }] });
        fake.put("nodes", "", json!({ "metadata": { "name": "n" }, "spec": { "taints": taints }, "status": status }));
        fake.put("leases", "kube-node-lease", json!({ "metadata": { "name": "n" }, "spec": { "renewTime": time } }));

        let tolerations = json!([{ "operator": "Exists", "tolerationSeconds": 40 }]);
        let spec = json!({ "nodeName": "n", "containers": [], "tolerations": tolerations });
        fake.put("pods", "a", json!({ "metadata": { "name": "p" }, "spec": spec }));

        let _cluster = start(&fake, &["node-lifecycle-controller", "taint-eviction-controller"]);
        pass(&fake, 38, &[]).await;
        assert_eq!((tainted(&fake, "NoSchedule"), fake.of("pods").len()), (0, 1), "{year}");
        pass(&fake, 7, &[]).await;
        assert_eq!((tainted(&fake, "NoSchedule"), fake.of("pods").len()), (1, 0), "{year}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_heartbeats_the_cache_lacks_is_not_marked() {
    let is_unreachable = |node: &Value| node["status"]["conditions"][0]["status"] == "Unknown";
    let fake = Fake::new();
    put_nodes(&fake, &["alive", "dead"]);
    let _cluster = start(&fake, &["node-lifecycle-controller"]);
    pass(&fake, 2, &["alive", "dead"]).await;

    fake.hold(true);
    pass(&fake, 50, &["alive"]).await;
    assert_eq!(fake.of("nodes").iter().map(is_unreachable).collect::<Vec<_>>(), [false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_lagging_cache_gives_out_no_range_twice() {
    let fake = Fake::new();
    put_nodes(&fake, &["a", "b"]);
    let cluster = start(&fake, &[]);
    cluster.context.informers.nodes.synced().await;

    fake.hold(true);
    let spec = json!({ "podCIDR": "10.244.0.0/24", "podCIDRs": ["10.244.0.0/24"] });
    fake.put("nodes", "", json!({ "metadata": { "name": "b" }, "spec": spec }));

    cluster.elect(&NODE_IPAM);
    pass(&fake, 40, &[]).await;
    assert_eq!(fake.of("nodes")[0]["spec"]["podCIDR"], "10.244.1.0/24");
}
