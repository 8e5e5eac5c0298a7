//! The nodes' Leases.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::json;
use xebec_api::{Status, meta, time};
use xebec_apiserver_core::patch::PatchType;

use super::DRIVER;
use crate::{
    api::{Api, Writer, kind},
    scenario::objects::{healthy_node_conditions, object},
};

const NAMESPACE: &str = "kube-node-lease";

/// Renews the Lease of every node that is not silent, for ever.
pub async fn send(api: Api, period: Duration) {
    loop {
        tokio::time::sleep(period).await;

        let mut store = api.lock();
        for node in store.list(kind("Node"), "") {
            if !store.silent_nodes.contains(meta::name(&node)) {
                renew(&mut Writer { store: &mut store, name: DRIVER }, meta::name(&node)).expect("a Lease is valid");
            }
        }
    }
}

fn renew(writer: &mut Writer<'_>, node: &str) -> Result<(), Status> {
    let fields = json!({"spec": {"renewTime": time::format_micro_time(Timestamp::now())}});
    match writer.store.get(kind("Lease"), NAMESPACE, node) {
        Ok(lease) => writer.patch(&lease, "", PatchType::Merge, &fields)?,
        Err(_) => writer.create(kind("Lease"), NAMESPACE, object("Lease", node, fields))?,
    };
    Ok(())
}

pub fn set(writer: &mut Writer<'_>, name: &str, sent: bool) -> Result<(), Status> {
    let node = writer.store.get(kind("Node"), "", name)?;
    if !sent {
        writer.store.silent_nodes.insert(name.to_owned());
        return Ok(());
    }

    writer.store.silent_nodes.remove(name);
    renew(writer, name)?;

    let mut conditions = healthy_node_conditions();
    conditions[0]["lastHeartbeatTime"] = json!(time::format_time(Timestamp::now()));
    writer.patch(&node, "status", PatchType::Merge, &json!({"status": {"conditions": conditions}})).map(drop)
}
