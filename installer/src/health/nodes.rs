//! What `xebec status` learns of the nodes from an API server.

use std::net::IpAddr;

use anyhow::Result;
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use xebec_api::typed::enums::{ConditionStatus, NodeConditionType};
use xebec_installer_core::{
    advice::Advice,
    node_health::{self, LINES_MAX, UnreadyNode},
};

use crate::machine::Machine;

pub(super) async fn advice(machine: &Machine, server: IpAddr) -> Result<Advice> {
    let client = machine.connection_to(server).await?.client()?;
    let nodes = Api::<Node>::all(client.clone()).list(&ListParams::default()).await?.items;

    let mut unready: Vec<_> = nodes.iter().filter_map(unready).collect();
    let silent = unready.iter_mut().take(LINES_MAX).filter(|node| node.message.is_none());
    try_join_all(silent.map(|node| add_stateful_pods(&client, node))).await?;

    Ok(node_health::advise(nodes.len(), &unready))
}

/// A Node without the condition has just been created, and gets it within a minute.
fn unready(node: &Node) -> Option<UnreadyNode> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    let ready = conditions.find(|condition| NodeConditionType::Ready.is(&condition.type_))?;
    if ConditionStatus::True.is(&ready.status) {
        return None;
    }

    Some(UnreadyNode {
        name: node.name_any(),
        since: ready.last_transition_time.as_ref().map(|time| time.0),
        message: ConditionStatus::False
            .is(&ready.status)
            .then(|| ready.message.clone().unwrap_or_default().escape_debug().to_string()),
        stateful_pods: Vec::new(),
    })
}

async fn add_stateful_pods(client: &Client, node: &mut UnreadyNode) -> Result<()> {
    let selector = format!("spec.nodeName={},status.phase!=Succeeded,status.phase!=Failed", node.name);
    let pods = Api::<Pod>::all(client.clone()).list(&ListParams::default().fields(&selector)).await?;

    let stateful = pods.iter().filter(|pod| is_stateful(pod));
    node.stateful_pods =
        stateful.map(|pod| format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any())).collect();
    Ok(())
}

/// Its successor waits for its name, or for its disk.
fn is_stateful(pod: &Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    pod.owner_references().iter().any(|owner| owner.kind == "StatefulSet")
        || volumes.any(|volume| volume.persistent_volume_claim.is_some())
}
