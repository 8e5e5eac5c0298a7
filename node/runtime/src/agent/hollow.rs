//! A hollow node: a kubelet whose pods are simulated. Many share one process, so none touches the machine or its network.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, Pod};
use tokio_util::sync::CancellationToken;
use xebec_client::Cache;
use xebec_node_core::pod_network::Peer;

use super::{Agent, listen, measure_machine};
use crate::{
    error::Error,
    flags::Flags,
    hollow::HollowRuntime,
    hollow_watches,
    identity::Identity,
    kubelet::{HostKind, Kubelet, Settings},
    machine::CapacityOptions,
    objects::NoObjects,
    volumes::{HollowVolumes, local},
};

/// The nodes whose pods a process syncs again within the usual period. More nodes stretch it. Releases are compared at
/// 200 nodes, where both should keep the machine equally busy.
const NODES_PER_RESYNC_PERIOD: u32 = 250;
/// A token of one hour is still renewed before it expires.
const RESYNC_PERIOD_MAX: Duration = Duration::from_mins(10);

/// Runs one hollow node until `stop`.
pub(crate) async fn run(flags: Flags, name: String, identity: Identity, stop: CancellationToken) -> Result<(), Error> {
    let capacity = CapacityOptions { has_containers: false, pods_dir: &flags.data_dir, ..flags.capacity_options() };
    let machine = measure_machine(&capacity)?;
    let ip = flags.node_ip.unwrap_or(Ipv4Addr::LOCALHOST.into());
    // Any port, since all nodes of the process have one address.
    let listener = listen(flags.address, 0).await?;
    let agent = Agent::connect(flags, name, ip, machine, identity, stop)?;

    let kubelet = Kubelet::start(settings(&agent)?, agent.stop.clone());

    let mut loops = agent.start_loops(&kubelet, listener)?;
    if agent.flags.hollow_nodes.hollow_watches {
        loops.spawn("hollow watches", agent.client.clone(), hollow_watches::run);
    }
    loops.spawn("volumes", (agent.client.clone(), agent.name.clone(), agent.nodes.clone()), |(client, name, nodes)| {
        local::hollow::confirm_deletions(client, name, nodes)
    });

    let follow_api = follow_api(kubelet.clone(), agent.pods.clone(), agent.nodes.clone());
    agent.run_pods(loops, kubelet, follow_api).await
}

fn settings(agent: &Agent) -> Result<Settings, Error> {
    let runtime = runtime(&agent.nodes);
    let objects = if agent.flags.hollow_nodes.hollow_watches { agent.api_objects()? } else { Arc::new(NoObjects) };

    let shared = agent.settings(runtime, Arc::new(HollowVolumes), objects)?;
    let resync_period = stretched(shared.resync_period, agent.flags.hollow.unwrap_or(1));
    Ok(Settings { host: HostKind::Hollow, containers_exit: false, resync_period, ..shared })
}

/// Syncing an unchanged pod sends no request, so it is no part of the load that hollow nodes simulate. But for 100,000 pods it
/// would take most of a core.
fn stretched(resync_period: Duration, nodes: u32) -> Duration {
    (resync_period * nodes.div_ceil(NODES_PER_RESYNC_PERIOD).max(1)).min(RESYNC_PERIOD_MAX)
}

/// A runtime that gives pods addresses of the Node's `podCIDR`, as a CNI plugin would.
fn runtime(nodes: &Cache<Node>) -> Arc<HollowRuntime> {
    let runtime = Arc::new(HollowRuntime::default());
    let follower = runtime.clone();
    nodes.on_change(move |change| {
        let cidrs = change.new.as_deref().map(|node| Peer::of(node).ranges).unwrap_or_default();
        if let Some(cidr) = cidrs.first() {
            follower.set_pod_cidr(*cidr);
        }
    });
    runtime
}

/// Waits for the caches first: before they are synced, a pod could count as gone by mistake.
async fn follow_api(kubelet: Arc<Kubelet>, pods: Cache<Pod>, nodes: Cache<Node>) {
    pods.synced().await;
    nodes.synced().await;
    kubelet.follow(&pods);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_nodes_in_a_process_sync_their_pods_less_often() {
        let minutes = |nodes| stretched(Duration::from_mins(1), nodes).as_secs() / 60;
        assert_eq!([1, 250, 251, 2500, u32::MAX].map(minutes), [1, 1, 2, 10, 10]);
    }
}
