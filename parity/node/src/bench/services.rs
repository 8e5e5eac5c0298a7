//! Many Services: a proxy's first sync, and then changes of one Service's endpoint.
//!
//! Only one proxy runs at a time. The two nodes' own addresses are the endpoints that answer.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    apply_all,
    side::{Side, Usage},
    table::Table,
    until,
};
use crate::{
    api::{self, Api, text},
    sockets::{Flow, PORT, Site},
};

/// The Service that is created last, and whose endpoint changes.
const PROBED: &str = "probed";
const CHANGES: u32 = 9;
/// Longer than kube-proxy's least time between two syncs, so that no change waits for that.
const CHANGE_PAUSE: Duration = Duration::from_secs(3);
/// For what follows a first sync, such as a second one.
const SETTLE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(2);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(50);

struct Measured {
    first_sync: Usage,
    memory_mib: f64,
    median_change: Duration,
    changes: Usage,
}

pub(super) async fn measure(api: &Api, sides: &[Side; 2], count: u16, table: &mut Table) -> Result<()> {
    let mut servers = Vec::new();
    for side in sides {
        side.node.proxy().stop()?;
        let site = Site::of_node(&side.node)?;
        site.serve()?;
        servers.push(site.address);
    }

    apply_all(api, (0..count).flat_map(unused_service)).await?;
    apply_all(api, [service(PROBED), slice(PROBED, &servers[..1])].into_iter()).await?;
    let cluster_ip = text(&api.get(&api::path_of(&service(PROBED))).await?["spec"]["clusterIP"]).parse()?;

    let mut all = Vec::new();
    for side in sides {
        api.apply(&slice(PROBED, &servers[..1])).await?;
        sleep(SETTLE).await;
        all.push(of_side(api, side, SocketAddr::new(cluster_ip, PORT), &servers).await?);
        side.node.proxy().stop()?;
    }

    table.cost(&format!("First sync of {count} Services, s"), &all, |side| side.first_sync.wall.as_secs_f64());
    table.cost("That sync, CPU s", &all, |side| side.first_sync.agents.as_secs_f64());
    table.cost("With these Services, MiB", &all, |side| side.memory_mib);
    table.cost("One endpoint's change, ms", &all, |side| side.median_change.as_secs_f64() * 1e3);
    table.cost("That change, CPU ms", &all, |side| (side.changes.agents / CHANGES).as_secs_f64() * 1e3);
    Ok(())
}

async fn of_side(api: &Api, side: &Side, target: SocketAddr, servers: &[IpAddr]) -> Result<Measured> {
    let client = Site::of_node(&side.node)?;
    let is_served_by = async |server: IpAddr| {
        until("the Service to have its endpoint", POLL, async || {
            ensure!(client.enter(|| Flow::tcp(target, CONNECT_TIMEOUT)?.ask())??.server == server, "it has another");
            Ok(())
        })
        .await
    };

    let meter = side.meter()?;
    side.node.start_proxy()?;
    is_served_by(servers[0]).await?;
    let until_served = meter.read()?.wall;

    // The rules work before `nft` has exited, and its CPU time counts only then.
    sleep(SETTLE).await;
    let first_sync = Usage { wall: until_served, ..meter.read()? };
    let memory_mib = side.memory_mib()?;

    let meter = side.meter()?;
    let mut times = Vec::new();
    for server in servers.iter().cycle().skip(1).take(CHANGES as usize) {
        let started = Instant::now();
        api.apply(&slice(PROBED, &[*server])).await?;
        is_served_by(*server).await?;
        times.push(started.elapsed());
        sleep(CHANGE_PAUSE).await;
    }

    times.sort();
    Ok(Measured { first_sync, memory_mib, median_change: times[times.len() / 2], changes: meter.read()? })
}

/// With two endpoints in the range for benchmarks (RFC 2544).
fn unused_service(index: u16) -> [Value; 2] {
    let name = format!("unused-{index}");
    let [high, low] = index.to_be_bytes();
    [service(&name), slice(&name, &[18, 19].map(|range| Ipv4Addr::new(198, range, high, low).into()))]
}

fn service(name: &str) -> Value {
    api::object("v1", "Service", name, json!({"spec": {"ports": [{"port": PORT}]}}))
}

fn slice(service: &str, addresses: &[IpAddr]) -> Value {
    let fields = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "ports": [{"port": PORT}],
        "endpoints": addresses.iter().map(|address| json!({"addresses": [address]})).collect::<Vec<_>>(),
    });
    api::object("discovery.k8s.io/v1", "EndpointSlice", service, fields)
}
