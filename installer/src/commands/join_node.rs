//! `xebec join` of a node, and the node on a master's machine.

use std::{net::IpAddr, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use serde_json::json;
use xebec_api::typed::enums::{ConditionStatus, NodeConditionType};
use xebec_client::{ConnectOptions, Connection};
use xebec_installer_core::{
    args::{self, INHERITED_NETWORK},
    plans::join_node::{self, Credentials, ExistingNode, Observation, Step},
};
use xebec_node_core::cluster_id::ClusterId;

use super::{
    install,
    join::{Target, adopt_config},
    node_flags::NodeFlags,
    output::{PlanFlags, carry_out},
    token::{self, JoinRole, JoinToken},
};
use crate::{
    Role,
    endpoint::Endpoint,
    files,
    machine::{
        API_PORT, JOIN_PORT, KUBELET_PORT, Machine, NodeInstallation, SETTINGS_FILE, config::Config, interface,
        named_files::NamedFiles, pod_network, ports, preflight, service::Service, url,
    },
    maintenance::node_requests,
    wait::transient,
};

/// In the node's data directory: the masters that the agent has discovered.
const DISCOVERED_MASTERS_FILE: &str = "masters";

pub(super) async fn run(
    machine: Machine,
    target: &Target,
    client: Client,
    node: &NodeFlags,
    flags: PlanFlags,
) -> Result<()> {
    let found = Api::<ConfigMap>::namespaced(client.clone(), "kube-system").get(token::CLUSTER_CONFIG_MAP).await;
    let found = found
        .context(
            "the token is not a node's, is not valid yet, has expired or was deleted; create one with `xebec token create --role node`",
        )
        .map_err(transient)?;
    let mut published = found.data.unwrap_or_default();
    let cluster: serde_json::Value =
        serde_json::from_str(published.get("cluster").context("the cluster's ConfigMap is empty")?)?;
    let offered: Config = serde_json::from_value(json!({"cluster": cluster}))?;
    let fingerprint = published.remove("fingerprint");

    // A node's own configuration file need not name it.
    let virtual_ip = offered.cluster.virtual_ip;
    let mut machine = adopt_config(&machine, offered, JoinRole::Node)?;
    adopt_network(&mut machine, &published.remove("nodeArgs").unwrap_or_default());
    NamedFiles::read(&machine).require_for_node()?;
    preflight::check(&machine, false, true).await?;

    let existing = match find_node(client, &machine.installation.name).await {
        Err(kube::Error::Api(status)) if status.code == 403 => {
            errln!("warning: masters of release 0.2 do not tell whether this machine's name is taken");
            None
        }
        found => found.context("failed to ask whether this machine's name is taken").map_err(transient)?,
    };
    let credentials = match credentials(&machine, &target.endpoint).await {
        // A second cluster with the same CA accepts them.
        Credentials::Accepted | Credentials::Rejected if is_other_cluster(&machine, fingerprint.as_deref())? => {
            Credentials::Foreign
        }
        Credentials::Rejected if !has_joined_before(&machine, target, fingerprint.as_ref())? => Credentials::Foreign,
        found => found,
    };
    let plan = join_node::plan(
        &Observation { existing, own_addresses: interface::own_addresses()?, credentials },
        flags.force,
    )?;

    machine.installation.cluster_fingerprint = fingerprint;
    if !flags.dry_run {
        node.apply(&mut machine)?;
    }
    carry_out(plan, flags.dry_run, async |step| perform(&mut machine, step, &target.token, virtual_ip).await).await?;
    if !flags.dry_run {
        warn_of_blocked_ports(&machine, target.master).await;
    }
    Ok(())
}

/// Only warnings: the node runs its pods all the same.
async fn warn_of_blocked_ports(machine: &Machine, master: IpAddr) {
    let port = machine.config.node_arg("port").and_then(|port| port.parse().ok()).unwrap_or(KUBELET_PORT);
    let (reaches_api, reaches_join) = tokio::join!(ports::is_open(master, API_PORT), ports::is_open(master, JOIN_PORT));

    if !reaches_api {
        errln!("warning: this node cannot connect to {master} on TCP port {API_PORT}; open it on every master");
    }
    if !reaches_join {
        errln!(
            "note: this node cannot connect to {master} on TCP port {JOIN_PORT}, which `xebec upgrade --nodes` needs"
        );
        return;
    }

    // A master of release 0.3 takes the connection, but not the request.
    if let Ok(false) = node_requests::is_reached_by(machine, master, port).await {
        errln!("warning: {master} cannot connect to this node on TCP port {port}; open it for logs, exec and webhooks");
    }
}

/// A new node sets up its network as the master's configuration does.
fn adopt_network(machine: &mut Machine, published: &str) {
    if machine.installation.node.is_some() {
        return;
    }
    for arg in INHERITED_NETWORK {
        if published.split(' ').any(|each| each == arg) && machine.config.node_arg(args::split(arg).0).is_none() {
            errln!("args.node gets `{arg}`, as on the master");
            machine.config.args.node.push(arg.to_owned());
        }
    }
}

/// Starts or reconnects the node on a running master's machine.
pub(super) async fn beside_master(machine: &mut Machine) -> Result<()> {
    let token = token::create_for(machine, JoinRole::Node, 1, None).await?;
    let virtual_ip = machine.virtual_ip();
    for step in join_node::steps(credentials(machine, &machine.installation.address.into()).await) {
        perform(machine, step, &token, virtual_ip).await?;
    }

    let label = json!({"metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}}});
    Api::<Node>::all(machine.client().await?)
        .patch(&machine.installation.name, &PatchParams::default(), &Patch::Merge(label))
        .await?;
    Ok(())
}

pub async fn find_node(client: Client, name: &str) -> kube::Result<Option<ExistingNode>> {
    let Some(node) = Api::<Node>::all(client).get_opt(name).await? else { return Ok(None) };
    let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    Ok(Some(ExistingNode {
        name: name.to_owned(),
        is_ready: NodeConditionType::Ready.holds(&node),
        addresses: addresses.filter_map(|address| address.address.parse().ok()).collect(),
    }))
}

fn pki_dir(machine: &Machine) -> PathBuf {
    machine.node_dir().join("pki")
}

/// The machine's Node, read with the agent's own certificate.
pub(super) async fn own_node(machine: &Machine, servers: Vec<String>) -> Result<Option<Node>> {
    Ok(Api::<Node>::all(node_client(machine, servers).await?).get_opt(&machine.installation.name).await?)
}

/// A client with the agent's own certificate.
pub async fn node_client(machine: &Machine, servers: Vec<String>) -> Result<Client> {
    let file = |name: &str| Some(pki_dir(machine).join(name));
    let options = ConnectOptions {
        servers,
        ca_file: file("ca.crt"),
        cert_file: file("kubelet-client.crt"),
        key_file: file("kubelet-client.key"),
        component: "join".into(),
        ..Default::default()
    };
    Ok(Connection::open(options).await?.for_command().client()?)
}

async fn credentials(machine: &Machine, server: &Endpoint) -> Credentials {
    if !pki_dir(machine).join("ca.crt").exists() {
        Credentials::None
    } else if own_node(machine, vec![server.url()]).await.is_ok() {
        Credentials::Accepted
    } else {
        Credentials::Rejected
    }
}

/// Whether the IDs of both clusters are known, and differ.
fn is_other_cluster(machine: &Machine, fingerprint: Option<&str>) -> Result<bool> {
    let offered = fingerprint.and_then(ClusterId::parse);
    Ok(machine.node_cluster_id()?.zip(offered).is_some_and(|(own, offered)| own != offered))
}

/// A node of release 0.2 has recorded no fingerprint, only CAs.
fn has_joined_before(machine: &Machine, target: &Target, fingerprint: Option<&String>) -> Result<bool> {
    let installation = &machine.installation;
    let has_fingerprint = fingerprint.is_some() && fingerprint == installation.cluster_fingerprint.as_ref();
    let had_ca = installation.node.as_ref().is_some_and(|node| node.ca_hash.ends_with(&target.token.ca_hash));
    let has_ca =
        files::read_optional(&pki_dir(machine).join("ca.crt"))?.is_some_and(|own| own.contains(target.ca_pem.trim()));
    Ok(has_fingerprint || had_ca || has_ca)
}

async fn perform(machine: &mut Machine, step: Step, token: &JoinToken, virtual_ip: Option<IpAddr>) -> Result<()> {
    match step {
        Step::StopNode => Service::new(machine, Role::Worker).stop(),
        Step::MoveCredentialsAside => {
            let kept = files::unused_name(&pki_dir(machine).with_added_extension("replaced"));
            files::move_dir(&pki_dir(machine), &kept)?;
            errln!("moved the node's old certificates to {}", kept.display());
            Ok(())
        }
        Step::StartNode => start(machine, token, virtual_ip).await,
    }
}

async fn start(machine: &mut Machine, token: &JoinToken, virtual_ip: Option<IpAddr>) -> Result<()> {
    pod_network::prepare(machine).await?;

    let servers: Vec<_> =
        token.masters.iter().map(Endpoint::url).chain(virtual_ip.map(|address| url(address, API_PORT))).collect();
    let ca_hash = format!("sha256:{}", token.ca_hash);
    machine.installation.node =
        Some(NodeInstallation { servers: servers.clone(), ca_hash, token: token.bootstrap_token() });
    machine.save()?;

    // Masters from before a restore may still run.
    files::remove_file(&machine.node_dir().join(DISCOVERED_MASTERS_FILE))?;
    if machine.installation.master.is_none() {
        files::write_json(&machine.dir.join(SETTINGS_FILE), &machine.config.settings())?;
    }

    install::start(machine, Role::Worker, async || {
        let node = own_node(machine, servers.clone()).await?.context("the Node is not registered")?;
        let ready = NodeConditionType::Ready.find(&node).context("the Node has no status")?;
        ensure!(ConditionStatus::True.is(&ready.status), "{}", ready.message.as_deref().unwrap_or_default());
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use xebec_node_core::cluster_id;

    use super::*;
    use crate::testing;

    #[test]
    fn a_join_tells_another_cluster_by_the_id_that_the_agent_has_learned() {
        let (_dir, node) = testing::machine("");
        let is_other = |digit: &str| is_other_cluster(&node, Some(&digit.repeat(64))).unwrap();
        assert!(!is_other("b"));

        files::create_dir(&pki_dir(&node), 0o755).unwrap();
        files::write(&node.node_dir().join(cluster_id::FILE), "a".repeat(32)).unwrap();
        assert_eq!(["a", "b"].map(is_other), [false, true]);
    }
}
