//! The kubelet's port: who may use each path, what its statistics say of one pod, and large streams to a slow reader.

mod access;
pub(crate) mod statistics;
mod streams;

use std::path::Path;

use anyhow::Result;
use serde_json::{Value, json};
use xebec_cluster::Cluster;

use crate::{api::Api, fixture, node::Node, report::Report};

const POD: &str = "measured";
/// Uses some memory, disk, log space and CPU time, and then no more.
const SCRIPT: &str = "head -c 40000000 /dev/zero >/dev/shm/a; head -c 20000000 /dev/zero >/scratch/a; sync /scratch/a
    yes $(seq -s x 300) | head -n 6000; (ulimit -t 2; while :; do :; done) 2>/dev/null; httpd -p 80";

pub(crate) async fn compare(
    api: &Api,
    cluster: &Cluster,
    kubectl: &Path,
    nodes: &[Node; 2],
    report: &mut Report,
) -> Result<()> {
    for node in nodes {
        api.apply(&pod(node)).await?;
    }
    let clients = access::create_clients(api).await?;
    for node in nodes {
        fixture::ready(api, node, POD).await?;
    }

    fixture::compare("port-access", nodes, report, async |node| access::observe(node, &clients)).await?;
    fixture::compare("port-statistics", nodes, report, async |node| statistics::observe(api, node, POD).await).await?;
    fixture::compare("port-streams", nodes, report, async |node| streams::observe(cluster, kubectl, node)).await?;
    fixture::delete(api, &[POD]).await
}

fn pod(node: &Node) -> Value {
    let mut pod = fixture::pod(node, POD, SCRIPT);
    pod["spec"]["volumes"] = json!([{"name": "scratch", "emptyDir": {}}]);

    let container = &mut pod["spec"]["containers"][0];
    container["volumeMounts"] = json!([{"name": "scratch", "mountPath": "/scratch"}]);
    container["resources"] = json!({"requests": {"cpu": "200m"}, "limits": {"cpu": "800m", "memory": "256Mi"}});
    container["readinessProbe"] = json!({"tcpSocket": {"port": 80}, "periodSeconds": 2});
    pod
}
