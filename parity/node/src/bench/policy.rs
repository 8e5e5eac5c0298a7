//! A NetworkPolicy that admits many pods. A stock node enforces none, so only ours is measured.
//!
//! Two real pods are the server and a client. The other peers are objects with an address, on a Node without an agent.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use anyhow::{Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};

use super::{WRITERS, side::Side, table::Table, until};
use crate::{
    api::{self, Api},
    fixture,
    sockets::{Flow, PORT, Site},
};

const ABSENT_NODE: &str = "absent";
const POLL: Duration = Duration::from_millis(2);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(20);
/// A busy machine may miss the shorter timeout, although nothing blocks.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(1);
const SETTLE: Duration = Duration::from_secs(10);

pub(super) async fn measure(api: &Api, side: &Side, peers: u16, table: &mut Table) -> Result<()> {
    for stem in ["server", "peer", "newcomer"] {
        api.apply(&fixture::pod(&side.node, stem, "")).await?;
    }
    let server = Site::of_pod(api, &side.node, "server").await?;
    let peer = Site::of_pod(api, &side.node, "peer").await?;
    let newcomer = Site::of_pod(api, &side.node, "newcomer").await?;
    server.serve()?;

    let target = SocketAddr::new(server.address, PORT);
    let connect = |client: &Site, timeout| anyhow::Ok(client.enter(|| Flow::tcp(target, timeout))?.map(drop)?);
    create_absent_peers(api, peers).await?;
    api.apply(&policy("deny", &json!([]))).await?;
    until("the server to be isolated", POLL, async || {
        ensure!(connect(&peer, BLOCKED_TIMEOUT).is_err(), "a peer connects");
        Ok(())
    })
    .await?;
    tokio::time::sleep(SETTLE).await;

    let meter = side.meter()?;
    api.apply(&policy("allow", &json!([{"from": [{"podSelector": {"matchLabels": {"app": "peer"}}}]}]))).await?;
    until("a peer to be admitted", POLL, async || connect(&peer, CONNECT_TIMEOUT)).await?;
    let first = [meter.read()?];
    ensure!(connect(&newcomer, BLOCKED_TIMEOUT).is_err(), "a pod that is no peer connects");

    let meter = side.meter()?;
    let path = api::path(&format!("pods/{}", side.node.name_for("newcomer")));
    api.patch(&path, &json!({"metadata": {"labels": {"app": "peer"}}})).await?;
    until("a new peer to be admitted", POLL, async || connect(&newcomer, CONNECT_TIMEOUT)).await?;
    let change = [meter.read()?];

    table.cost(&format!("A NetworkPolicy over {peers} pods, ms"), &first, |usage| usage.wall.as_secs_f64() * 1e3);
    table.cost("That policy, CPU ms", &first, |usage| usage.agents.as_secs_f64() * 1e3);
    table.cost("One more pod in it, ms", &change, |usage| usage.wall.as_secs_f64() * 1e3);

    api.delete("/apis/networking.k8s.io/v1/namespaces/default/networkpolicies").await?;
    fixture::delete(api, &["server", "peer"]).await?;
    api.delete(&format!("/api/v1/nodes/{ABSENT_NODE}")).await
}

fn policy(name: &str, ingress: &Value) -> Value {
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": ingress});
    api::object("networking.k8s.io/v1", "NetworkPolicy", name, json!({"spec": spec}))
}

/// Their addresses are not adjacent, so that no range stands for several.
async fn create_absent_peers(api: &Api, count: u16) -> Result<()> {
    api.create("/api/v1/nodes", &json!({"metadata": {"name": ABSENT_NODE}})).await?;
    let spec = json!({
        "nodeName": ABSENT_NODE,
        "terminationGracePeriodSeconds": 0,
        "tolerations": [{"operator": "Exists"}],
        "containers": [{"name": "main", "image": "absent"}],
    });
    let fields = json!({"metadata": {"labels": {"app": "peer"}}, "spec": spec});

    let create = async |index: u16| {
        let pod = api::object("v1", "Pod", &format!("peer-{index}"), fields.clone());
        api.apply(&pod).await?;

        let address = Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 0).to_bits() + 2 * u32::from(index));
        let status = json!({"phase": "Running", "podIP": address, "podIPs": [{"ip": address}]});
        api.patch(&format!("{}/status", api::path_of(&pod)), &json!({"status": status})).await
    };
    futures::stream::iter(0..count).map(create).buffer_unordered(WRITERS).try_collect().await
}
