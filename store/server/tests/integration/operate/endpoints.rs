//! What an operator asks each member with stock etcdctl. For these commands Debian's sends the member's whole URL as `:authority`.

use serde_json::Value;

use crate::{
    operate::etcd::etcdctl,
    processes::{Cluster, wait_for},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stock_etcdctl_reaches_every_member_by_url_and_moves_the_leader() {
    if !crate::operate::etcd::is_installed() {
        return;
    }
    let cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let leader = cluster.client_url(cluster.leader().await);
    let endpoints = format!("--endpoints={leader}");
    let of_all = |what| -> Vec<Value> {
        serde_json::from_str(&etcdctl(&[&endpoints, "endpoint", what, "--cluster", "--write-out=json"])).unwrap()
    };
    // A member serves before it has published its client URLs.
    wait_for("three members with client URLs", || std::future::ready((of_all("hashkv").len() == 3).then_some(())))
        .await;
    assert_eq!(etcdctl(&[&endpoints, "defrag", "--cluster"]).matches("Finished defragmenting").count(), 3);

    let statuses = of_all("status");
    assert_eq!(statuses.len(), 3);
    let follower = statuses.iter().find(|status| status["Endpoint"] != leader).unwrap();
    let id = follower["Status"]["header"]["member_id"].as_u64().unwrap();
    etcdctl(&[&endpoints, "move-leader", &format!("{id:x}")]);
    assert_eq!(follower["Endpoint"], cluster.client_url(cluster.leader().await));
}
