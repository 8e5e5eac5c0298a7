//! `xebec config pod-network`: the cluster's choice between routes and VXLAN (ADR 199).

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::api::{Api, ListParams, Patch, PatchParams};
use serde_json::json;
use xebec_api::typed::pod_network::{AUTO, CONFIG_MAP, MODE_KEY, NAMESPACE, VXLAN};
use xebec_node_core::pod_network::chooses_vxlan;

use crate::machine::Machine;

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Mode {
    /// Plain routes to the nodes on the same subnet, and VXLAN to the others
    Auto,
    /// VXLAN to all nodes, which also works where the network drops packets with a pod's address
    Vxlan,
}

/// Prints the choice, or changes it.
pub(super) async fn run(machine: &Machine, wanted: Option<Mode>) -> Result<()> {
    if let Some(flag) = machine.config.node_arg("pod-network").filter(|flag| *flag != AUTO) {
        ensure!(
            wanted.is_none() || flag == VXLAN,
            "args.node has pod-network={flag}, so the nodes do not follow the cluster's choice; remove it on every machine first"
        );
        errln!(
            "warning: nodes with pod-network={flag} in args.node, as this machine has, do not follow the cluster's choice"
        );
    }

    let maps = Api::namespaced(machine.client().await?, NAMESPACE);
    match wanted {
        None => outln!("{}", read(&maps).await?.unwrap_or(AUTO)),
        Some(mode) => {
            record(&maps, mode).await?;
            outln!("recorded; in a minute, `xebec status` names any nodes whose pods do not reach each other");
            errln!("note: agents of release 0.4 do not follow it, and VXLAN needs UDP port 8472 between the nodes");
        }
    }
    Ok(())
}

/// A new cluster gets VXLAN, since most clouds drop plain routes' packets. One that has nodes keeps what works there.
pub(super) async fn choose_for_new_cluster(machine: &Machine) -> Result<()> {
    if machine.config.node_arg("pod-network").is_some_and(|flag| flag != VXLAN) {
        return Ok(());
    }

    let client = machine.client().await?;
    let maps = Api::namespaced(client.clone(), NAMESPACE);
    let nodes = Api::<Node>::all(client).list_metadata(&ListParams::default().limit(1)).await?;
    if nodes.items.is_empty() && read(&maps).await?.is_none() {
        record(&maps, Mode::Vxlan).await?;
    }
    Ok(())
}

/// The mode as the nodes read it.
async fn read(maps: &Api<ConfigMap>) -> Result<Option<&'static str>> {
    Ok(maps.get_opt(CONFIG_MAP).await?.map(|map| if chooses_vxlan(&map) { VXLAN } else { AUTO }))
}

async fn record(maps: &Api<ConfigMap>, mode: Mode) -> Result<()> {
    let mode = match mode {
        Mode::Auto => AUTO,
        Mode::Vxlan => VXLAN,
    };
    let map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": CONFIG_MAP}, "data": {MODE_KEY: mode}});
    let applied = maps.patch(CONFIG_MAP, &PatchParams::apply("xebec").force(), &Patch::Apply(map)).await;
    applied.map(drop).context("failed to record the pod network")
}
